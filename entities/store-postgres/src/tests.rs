//! The contract of a store, on a real PostgreSQL.

use ordu::store::{Manifest, Store, conformance};
use tokio_postgres::Client;

use crate::{Postgres, TestServer};

/// A slow disk must not make a racing operation reach the lock timeout, so `fsync` is off.
#[tokio::test]
async fn store_conforms_directly_and_through_pgbouncer() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    for url in [server.url()].into_iter().chain(server.start_pgbouncer()) {
        conformance::check(&Postgres::new(&url), &Postgres::new(&url)).await.unwrap();
        conformance::check_expected_rows(&Postgres::new(&url)).await.unwrap();
        server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    }
}

#[tokio::test]
async fn only_a_direct_connection_leaves_settings_and_statements_in_its_session() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    let query = "SELECT current_setting('enable_sort'), count(*) FROM pg_prepared_statements";
    let pooled = server.start_pgbouncer().map(|url| (url, ("on", 0)));
    for (url, expected) in [(server.url(), ("off", 2_i64))].into_iter().chain(pooled) {
        let store = Postgres::new(url);
        store.prepare(&Manifest { cluster: "test".into(), shards: 1, id: 7 }).await.unwrap();
        for _ in 0..3 {
            store.kinds().await.unwrap();
        }
        let inspect = async |client: &Client, _: &mut _| client.query_typed_one(query, &[]).await;
        let session = store.pool().unwrap().run(inspect).await.unwrap();
        assert_eq!((session.get(0), session.get(1)), expected);
    }
}
