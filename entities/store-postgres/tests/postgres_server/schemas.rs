//! Several stores in one database.

use futures_util::future::try_join_all;
use ordu::internal::store::Key;
use ordu::store::{Store, conformance};
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, TIMEOUT, Tally, assert_refused, commit, eventually, manifest, node, opened};

fn with_path(server: &TestServer, path: &str) -> String {
    format!("{}?options=-csearch_path%3D{path}", server.url())
}

/// Returns the schemas that have a store.
fn stores(server: &TestServer) -> String {
    server.sql(
        "SELECT string_agg(schemaname, ' ' ORDER BY schemaname) FROM pg_tables
         WHERE tablename = 'ordu_manifest'",
    )
}

#[tokio::test]
async fn new_schema_of_the_user_does_not_hide_its_store() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let add = async |url: &str| {
        let node = node(Postgres::new(url)).start().await.unwrap();
        let sum = node.entity::<Tally>("7").add(100).timeout(TIMEOUT).await;
        node.leave().await.unwrap();
        sum
    };
    assert_eq!(add(&server.url()).await, Ok(100));
    let running = opened(server.url()).await;
    server.sql("CREATE SCHEMA AUTHORIZATION CURRENT_USER");

    // The store that is in use has to open new connections.
    server.stop();
    server.resume();
    let urls = [server.url()].into_iter().chain(server.start_pgbouncer());
    for (count, url) in (2..).zip(urls) {
        assert_eq!(add(&url).await, Ok(count * 100));
        assert_ne!(Postgres::new(url).export(None, 9).await, Ok(Vec::new()));
    }
    eventually(async || running.kinds().await.is_ok_and(|kinds| kinds == ["tally"])).await;
    assert_eq!(stores(&server), "public");
}

#[tokio::test]
async fn node_that_has_found_no_store_looks_again_before_it_creates_one() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let early = Postgres::new(server.url());
    assert_eq!(early.export(None, 9).await, Ok(Vec::new()));
    server.sql("CREATE SCHEMA AUTHORIZATION CURRENT_USER");
    opened(server.url()).await;
    assert_eq!(early.prepare(&manifest(8)).await, Ok(manifest(7)));
    assert_eq!(stores(&server), "ordu");
}

#[tokio::test]
async fn store_behind_an_empty_schema_is_neither_hidden_nor_shared_by_a_guess() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    opened(server.url()).await;
    server.sql("CREATE USER shop PASSWORD 'hush'; CREATE SCHEMA AUTHORIZATION shop");
    server.sql("GRANT ALL ON ALL TABLES IN SCHEMA public TO shop; CREATE SCHEMA own");
    let by_user = format!("postgres://shop:hush@127.0.0.1:{}/postgres", server.port());
    for url in [by_user, with_path(&server, "own,public")] {
        Postgres::new(&url).export(None, 9).await.unwrap_err();
        assert_refused(node(Postgres::new(url)), r#"but "public" has one"#).await;
    }
    assert_eq!(stores(&server), "public");
}

#[tokio::test]
async fn store_with_its_own_schema_first_in_the_path_leaves_the_public_one_alone() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let public = opened(server.url()).await;
    assert_eq!(commit(&public, &["public"]).await, Ok(vec![true]));
    server.sql("CREATE USER shop PASSWORD 'hush'; CREATE SCHEMA AUTHORIZATION shop");
    server.sql("CREATE SCHEMA own");
    let by_user = format!("postgres://shop:hush@127.0.0.1:{}/postgres", server.port());
    for url in [&by_user, &with_path(&server, "own")] {
        assert_eq!(Postgres::new(url).export(None, 9).await, Ok(Vec::new()));
        assert_eq!(commit(&opened(url.clone()).await, &["own"]).await, Ok(vec![true]));
    }

    // Once it exists, a store precedes all later ones in the path.
    server.sql("GRANT ALL ON ALL TABLES IN SCHEMA public TO shop");
    for url in [by_user, with_path(&server, "own,public")] {
        assert_eq!(opened(url).await.scan("tally", None, 9).await, Ok(vec![Key::new("own")]));
    }
    assert_eq!(public.scan("tally", None, 9).await, Ok(vec![Key::new("public")]));
    assert_refused(node(Postgres::new(with_path(&server, "missing"))), "no usable schema").await;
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
