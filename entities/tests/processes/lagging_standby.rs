//! An asynchronous standby that lags by 2 s becomes the primary.

use std::collections::BTreeSet;
use std::fs;

use ordu::internal::store::Key;
use ordu_entity_tests::alarms::ALARMS;
use ordu_launcher::NodeProcess;

use crate::alarm_node::{Order, ask, start, take_counts};
use crate::node::Condition;
use crate::{Fault, Run, SHARDS, assert_passed, run_all};

/// In each second run, a node dies with the primary.
#[test]
fn sick_standby_that_lags_halts_the_shards_until_the_loss_is_accepted() {
    let faults = [Fault::KillOne, Fault::ServerRestart];
    assert_passed(run_all("run_alarms", 3, true, &faults, |run, fault, _| {
        let primary = run.server.unwrap();
        primary.write("data/pg_hba.conf", "host all,replication all all trust");
        primary.run("pg_ctl", &["reload"]);
        let standby = primary.start_standby();
        let listener = run.proxy.listen(&run.folder, primary.port());
        let mut nodes = Vec::from([0, 1, 2].map(|host| start(run, host, 0)));
        nodes.iter().for_each(|node| drop(ask::<Condition>(node, &Order::Health)));
        run.pass(3_000..4_000);

        standby.cut_link();
        run.pass(2_000..2_001);
        drop(listener);
        if fault == Fault::KillOne {
            nodes.remove(run.draw(0..3)).process.kill();
        }
        standby.promote();
        run.pass(500..4_000);
        take_counts("until the promotion", &nodes);
        fs::remove_file(run.folder.join(".s.PGSQL.5432")).unwrap();
        let _listener = run.proxy.listen(&run.folder, standby.port());
        check_halt(run, &nodes);
        check_acceptance(run, &nodes);
    }));
}

/// Each entity has had writes in the lost time.
fn check_halt(run: &Run<'_>, nodes: &[NodeProcess]) {
    run.pass(8_000..8_001);
    for counts in take_counts("after the promotion", nodes) {
        assert!(counts.iter().all(|count| count.result.is_err()), "{counts:?}");
        let error = counts.last().unwrap().result.as_ref().unwrap_err();
        assert!(error.contains("has lost acknowledged writes"), "{error}");
    }
    let healths = Vec::from_iter(nodes.iter().map(|node| ask::<Condition>(node, &Order::Health)));
    println!("health: {healths:?}");
    assert!(healths.iter().any(|health| health.has("writes-lost")));
}

fn check_acceptance(run: &Run<'_>, nodes: &[NodeProcess]) {
    let used = BTreeSet::from_iter((0..ALARMS).map(|key| Key::new(key.to_string()).shard(SHARDS)));
    assert_eq!(ask::<Vec<String>>(&nodes[0], &Order::AcceptLoss).len(), used.len());
    run.pass(1_000..1_001);
    take_counts("around the acceptance", nodes);
    run.pass(3_000..3_001);
    for (node, counts) in nodes.iter().zip(take_counts("after the acceptance", nodes)) {
        assert!(counts.iter().all(|count| count.result.is_ok()), "{counts:?}");
        assert_eq!(BTreeSet::from_iter(counts.iter().map(|count| count.key)).len(), ALARMS);
        assert!(!ask::<Condition>(node, &Order::Health).has("writes-lost"));
    }
}
