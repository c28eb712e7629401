//! A primary that has lost the link to its synchronous standby.

use futures_util::future::join_all;
use ordu::internal::store::Key;
use ordu::store::Store;
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, commit, errors_of_all_operations, eventually, manifest, opened};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Returns a primary with an open shard, and its standby, which is cut off.
async fn start() -> Option<(TestServer, TestServer)> {
    let no_warnings = "client_min_messages = error";
    let settings = [no_warnings, "max_connections = 16", "autovacuum = off", NO_FSYNC];
    let primary = TestServer::start(&settings)?;
    let standby = primary.start_standby();
    primary.make_synchronous();
    opened(primary.url()).await;
    standby.cut_link();
    Some((primary, standby))
}

/// Cancels each wait for the standby until `operation` ends.
async fn with_cancellations<T>(primary: &TestServer, operation: impl Future<Output = T>) -> T {
    let cancel = async || {
        primary.sql(&format!("SELECT pg_cancel_backend(pid) {WAITING}"));
        false
    };
    tokio::select! {
        result = operation => result,
        () = eventually(cancel) => unreachable!(),
    }
}

#[tokio::test]
async fn cancelled_commit_counts_for_no_operation_and_a_failover_can_lose_it() {
    let Some((primary, standby)) = start().await else { return };
    let url = primary.start_pgbouncer().unwrap_or_else(|| primary.url());
    let store = Postgres::new(url);
    for _attempt in 0..2 {
        let error = with_cancellations(&primary, commit(&store, &["7"])).await.unwrap_err();
        assert!(error.to_string().contains("was cancelled"), "{error}");
        assert_eq!(primary.sql("SELECT count(*) FROM ordu_rows"), "1");
    }
    with_cancellations(&primary, store.prepare(&manifest(7))).await.unwrap_err();
    for error in with_cancellations(&primary, errors_of_all_operations(&store)).await {
        assert!(error.contains("was cancelled"), "{error}");
    }

    primary.crash();
    standby.promote();
    let store = Postgres::new(standby.url());
    assert_eq!(store.scan("tally", None, 9).await, Ok(Vec::new()));
    assert_eq!(commit(&store, &["7"]).await, Ok(vec![true]));
}

/// A restart also makes a waiting commit visible, and no warning tells of that.
#[tokio::test]
async fn read_after_a_restart_waits_until_the_standby_has_what_it_shows() {
    let Some((primary, standby)) = start().await else { return };
    let waits = async || primary.sql(&format!("SELECT count(*) {WAITING}")) == "1";
    let store = Postgres::new(primary.url());
    let restart = async {
        eventually(waits).await;
        primary.crash();
        primary.resume();
    };
    tokio::join!(commit(&store, &["7"]), restart).0.unwrap_err();

    let mut scan = store.scan("tally", None, 9);
    tokio::select! {
        keys = &mut scan => panic!("the scan has not waited: {keys:?}"),
        () = eventually(waits) => standby.follow(&primary),
    }
    assert_eq!(scan.await, Ok(vec![Key::new("7")]));
    primary.crash();
    standby.promote();
    assert_eq!(standby.sql("SELECT count(*) FROM ordu_rows"), "1");
}

#[tokio::test]
async fn abandoned_waits_take_at_most_half_of_the_connections() {
    let Some((primary, standby)) = start().await else { return };
    let check = async || commit(&Postgres::new(primary.url()), &[]).await;
    let all_wait = async || primary.sql(&format!("SELECT count(*) {WAITING}")) == "8";
    tokio::select! {
        answers = join_all((0..8).map(|_| check())) => panic!("{answers:?}"),
        () = eventually(all_wait) => (),
    }
    let error = check().await.unwrap_err().to_string();
    assert!(error.contains("synchronous standby"), "{error}");
    assert!(all_wait().await);
    standby.follow(&primary);
    assert_eq!(check().await, Ok(vec![true]));
}
