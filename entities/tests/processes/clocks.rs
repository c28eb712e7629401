//! One of three nodes has a wrong wall clock.

use ordu_entity_tests::alarms::{Alarm, HOUR_MS, assert_punctual};
use ordu_launcher::NodeProcess;

use crate::alarm_node::{Order, ask, start, take_counts};
use crate::node::Condition;
use crate::{Fault, Run, assert_passed, run_all};

#[test]
fn sick_clock_fires_nothing_early_and_silences_nothing() {
    assert_passed(run_all("run_alarms", 3, true, &[Fault::Mix], |run, _, seed| {
        let _listener = run.proxy.listen(&run.folder, run.server.unwrap().port());
        let mut nodes = [0, 1, 2].map(|host| start(run, host, 0));
        ask::<()>(&nodes[0], &Order::Arm);
        run.pass(3_000..4_000);
        take_counts("at the start", &nodes);

        let host = seed as usize % 3;
        for offset_ms in [HOUR_MS, 0, -HOUR_MS, 0] {
            ask::<()>(&nodes[host], &Order::SetClock(offset_ms));
            check(run, &nodes, host, offset_ms);
        }

        nodes[host].process.kill();
        nodes[host] = start(run, host, HOUR_MS);
        run.pass(4_000..5_000);
        check(run, &nodes, host, HOUR_MS);
    }));
}

fn check(run: &Run<'_>, nodes: &[NodeProcess], host: usize, offset_ms: i64) {
    let read = || ask::<Vec<Alarm>>(&nodes[host], &Order::Read);
    let before = read();
    run.pass(3_000..3_001);
    assert_punctual(&before, &read());

    let counts = take_counts(&format!("the clock of {host} is off by {offset_ms:+} ms"), nodes);
    assert!(counts.iter().flatten().all(|count| count.result.is_ok()));
    let healths = Vec::from_iter(nodes.iter().map(|node| ask::<Condition>(node, &Order::Health)));
    println!("its health: {:?}", healths[host]);
    let accuses = |text: &str| {
        text.contains(&format!("the clock of node {host} ")) && text.contains("from the majority")
    };
    for health in healths {
        let is_named = health.problems.iter().any(|(_, text)| accuses(text));
        assert!(health.is_ready && is_named == (offset_ms != 0), "{health:?}");
    }
}
