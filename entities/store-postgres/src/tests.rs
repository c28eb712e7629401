//! The contract of a store, on a real PostgreSQL.

use ordu::store::conformance;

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
