//! A shell flushes once after its last input, so that flush must leave nothing unsent.

use super::*;
use crate::testing::hosts::{Host, Tap};
use crate::testing::network::Network;

/// Counts the flushes that have written to the journal.
#[derive(Default)]
struct Observer {
    writing_flushes: usize,
}

impl Tap for Observer {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        node.handle(now, input);
        let head = node.replication.head();
        node.handle(now, Input::Flush);
        self.writing_flushes += usize::from(head < node.replication.head());
        let has_backlog = node.steps == node.steps_max();
        assert!(has_backlog || !node.has_unsent(), "a write waits for an unrelated input");
        outputs.extend(core::iter::from_fn(|| node.poll_output()));
    }
}

/// The last step of a failover can fall into the flush that follows a tick.
#[test]
fn flush_sends_what_its_own_bulk_work_has_written() {
    let mut writing_flushes = 0;
    for batch_max in 1..=8 {
        let mut cluster: Network<Host<Observer>> = Network::new(1);
        for number in 0..3 {
            let mut config = Config::new(id(number), address(number));
            config.kinds = ["cart".into()].into();
            config.seeds.extend((number != 0).then(|| address(0)));
            config.tuning.batch_max = batch_max;
            cluster.boot(number, config, Observer::default());
        }
        cluster.run_for(Duration::from_secs(5));
        for _ in 0..12 {
            cluster.request(0, start_cart());
        }
        cluster.kill(2);
        cluster.run_for(Duration::from_secs(10));
        writing_flushes += cluster.with(0, |host, _| host.tap.writing_flushes);
    }
    assert!(0 < writing_flushes);
}
