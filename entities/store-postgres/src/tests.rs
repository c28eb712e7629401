//! The contract of a store, on a real PostgreSQL.

use ordu::internal::store::Manifest;
use ordu::store::{Store, StoreErrorKind, conformance};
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
async fn store_conforms_under_each_stricter_default_isolation() {
    for level in ["repeatable read", "serializable"] {
        let isolation = format!("default_transaction_isolation = '{level}'");
        let Some(server) = TestServer::start(&["fsync = off", &isolation]) else { return };
        for url in [server.url()].into_iter().chain(server.start_pgbouncer()) {
            conformance::check(&Postgres::new(&url), &Postgres::new(&url)).await.unwrap();
            conformance::check_expected_rows(&Postgres::new(&url)).await.unwrap();
            let has_conflicts = server.run("/bin/cat", &["log"]).contains("could not serialize");
            assert!(url != server.url() || !has_conflicts, "a direct connection needs no retry");
            server.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
        }
    }
}

#[tokio::test]
async fn only_a_direct_connection_leaves_settings_and_statements_in_its_session() {
    let settings = ["fsync = off", "default_transaction_isolation = serializable"];
    let Some(server) = TestServer::start(&settings) else { return };
    let query = "SELECT current_setting('enable_sort'), current_setting('transaction_isolation'),
        count(*) FROM pg_prepared_statements";
    let direct = (server.url(), ("off", "read committed", 2_i64));
    let pooled = server.start_pgbouncer().map(|url| (url, ("on", "serializable", 0)));
    for (url, expected) in [direct].into_iter().chain(pooled) {
        let store = Postgres::new(url);
        store.prepare(&Manifest { cluster: "test".into(), shards: 1, id: 7 }).await.unwrap();
        for _ in 0..3 {
            store.kinds().await.unwrap();
        }
        let inspect = async |client: &Client, _: &mut _| client.query_typed_one(query, &[]).await;
        let session = store.pool().unwrap().run(inspect).await.unwrap();
        assert_eq!((session.get(0), session.get(1), session.get(2)), expected);
    }
}

/// The column `partitions` of its manifest marks a store on Citus.
#[tokio::test]
async fn store_that_was_created_on_citus_is_neither_started_nor_copied_as_a_plain_one() {
    let Some(server) = TestServer::start(&["fsync = off"]) else { return };
    server.sql("CREATE TABLE ordu_manifest AS SELECT 1 AS version, 8 AS partitions");
    let store = Postgres::new(server.url());
    let manifest = Manifest { cluster: "test".into(), shards: 8, id: 7 };
    let starting = store.prepare(&manifest).await.unwrap_err();
    let copying = store.export(None, 1).await.unwrap_err();
    for error in [starting, copying] {
        assert_eq!(error.kind(), StoreErrorKind::Mismatch);
        assert!(error.to_string().contains("the feature `citus`"), "{error}");
    }
}
