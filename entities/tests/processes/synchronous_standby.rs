//! An operator cancels the waits for a synchronous standby that is cut off, and then promotes it.

use std::fs;
use std::time::Duration;

use ordu_entity_tests::history::{Call, History};
use ordu_store_postgres::TestServer;

use crate::harness::now;
use crate::node::Request;
use crate::{LISTS_AND_BANK, Record, Run, print_waits, wait_of};
use ordu_tests::harness::namespaces::Network;

const CANCEL: &str =
    "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Rises with each open and each commit.
const PROGRESS: &str = "SELECT sum(epoch * 1e9 + sequence) FROM ordu_shards";

#[test]
fn sick_synchronous_standby_has_each_answered_write_despite_cancelled_waits() {
    let Some(prefix) = Network::prefix() else { return };
    for seed in ordu_sim::seeds(3) {
        let Some(primary) = TestServer::start(&[]) else { return };
        primary.write("data/pg_hba.conf", "host all,replication all all trust");
        let standby = primary.start_standby();
        primary.make_synchronous();
        let run = Run::new(LISTS_AND_BANK, Network::new(&prefix, 3), Some(&primary), seed);
        let mut listener = None;
        let mut cut = Duration::ZERO..Duration::ZERO;
        let Record { entries, span, .. } = run.record_with(&Request::Ready, |host| {
            standby.cut_link();
            cut.start = now();
            while now() < cut.start + Duration::from_secs(3) {
                primary.sql(CANCEL);
                run.pass(50..100);
            }
            println!("health without the standby: {:?}", run.health(host));
            let shown = primary.sql(PROGRESS);
            primary.crash();
            standby.promote();
            assert_ne!(standby.sql(PROGRESS), shown, "the failover loses a cancelled commit");
            cut.end = now();
            fs::remove_file(run.folder.join(".s.PGSQL.5432")).unwrap();
            listener = Some(run.proxy.listen(&run.folder, standby.port()));
        });

        let history = History::new(entries);
        assert_eq!(history.violations(), [""; 0], "seed {seed}");
        for call in history.calls().iter().filter(|call| call.is_answered()) {
            let is_within =
                cut.contains(&call.began) && cut.contains(&(call.began + wait_of(call)));
            assert!(!is_within, "seed {seed}: answered without the standby: {call:?}");
        }
        let is_affected = |call: &&Call| call.end.as_ref().is_some_and(|(at, _)| span.start < *at);
        let title = format!("{:.1?} without the synchronous standby", cut.end - cut.start);
        print_waits(&title, history.calls().iter().filter(is_affected));
        fs::remove_dir_all(&run.folder).unwrap();
    }
}
