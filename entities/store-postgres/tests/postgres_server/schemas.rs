//! Several stores in one database.

use futures_util::future::try_join_all;
use ordu::internal::store::Key;
use ordu::store::{Store, conformance};
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, assert_refused, commit, manifest, node, opened};

#[tokio::test]
async fn store_with_its_own_schema_first_in_the_path_leaves_the_public_one_alone() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let public = opened(server.url()).await;
    assert_eq!(commit(&public, &["public"]).await, Ok(vec![true]));
    server.sql("CREATE USER shop PASSWORD 'hush'; CREATE SCHEMA AUTHORIZATION shop");
    server.sql("GRANT ALL ON ALL TABLES IN SCHEMA public TO shop; CREATE SCHEMA own");
    let by_user = format!("postgres://shop:hush@127.0.0.1:{}/postgres", server.port());
    let by_option = format!("{}?options=-csearch_path%3Down,public", server.url());
    for url in [by_user, by_option] {
        assert_eq!(Postgres::new(&url).export(None, 9).await, Ok(Vec::new()));
        let own = opened(url).await;
        assert_eq!(commit(&own, &["own"]).await, Ok(vec![true]));
        assert_eq!(own.scan("tally", None, 9).await, Ok(vec![Key::new("own")]));
    }
    assert_eq!(public.scan("tally", None, 9).await, Ok(vec![Key::new("public")]));

    let nowhere = format!("{}?options=-csearch_path%3Dmissing", server.url());
    assert_refused(node(Postgres::new(nowhere)), "no usable schema").await;
}

#[tokio::test]
async fn named_schema_is_created_and_needs_no_search_path() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let store = |name: &str| Postgres::new(server.url()).schema(name);
    let odd = r#"My "shop's"; @schema@"#;
    conformance::check(&store(odd), &store(odd)).await.unwrap();
    let schemas = "SELECT DISTINCT schemaname FROM pg_tables WHERE tablename LIKE 'ordu%'";
    assert_eq!(server.sql(schemas), odd);

    let prepare = async |_| store(&"x".repeat(63)).prepare(&manifest(7)).await;
    try_join_all((0..4).map(prepare)).await.unwrap();
    for name in ["", "a$$b", &"x".repeat(64)] {
        assert_refused(node(store(name)), "1 to 63 bytes").await;
    }
}
