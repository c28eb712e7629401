//! Tests replication under random network faults. Each copy of a journal must show only states that
//! the original has had. All nodes must converge.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const NODES: usize = 4;

#[derive(Clone, Debug)]
enum Step {
    Put(usize, String, Blob),
    Delete(usize, String),
    Flush(usize),
    Heartbeat(usize),
    Advance(u16),
    Deliver(prop::sample::Index),
    DeliverAll,
    Lose(prop::sample::Index),
    Repeat(prop::sample::Index),
    Connect(usize, usize),
    Disconnect(usize, usize),
    DropStaged(usize, usize),
}

fn steps() -> impl Strategy<Value = Step> {
    let any_flight = any::<prop::sample::Index>;
    let node = || 0..NODES;
    let key = || (0..5u8).prop_map(|key| format!("{key}"));
    let value = vec(any::<u8>(), 0..8).prop_map(Blob::from);
    prop_oneof![
        8 => (node(), key(), value).prop_map(|(node, key, value)| Step::Put(node, key, value)),
        4 => (node(), key()).prop_map(|(node, key)| Step::Delete(node, key)),
        6 => node().prop_map(Step::Flush),
        2 => node().prop_map(Step::Heartbeat),
        4 => (1..1_500u16).prop_map(Step::Advance),
        16 => any_flight().prop_map(Step::Deliver),
        2 => Just(Step::DeliverAll),
        4 => any_flight().prop_map(Step::Lose),
        3 => any_flight().prop_map(Step::Repeat),
        3 => (node(), node()).prop_map(|(a, b)| Step::Connect(a, b)),
        2 => (node(), node()).prop_map(|(a, b)| Step::Disconnect(a, b)),
        1 => (node(), node()).prop_map(|(node, writer)| Step::DropStaged(node, writer)),
    ]
}

fn budgets() -> impl Strategy<Value = DeltaLimits> {
    let tight = (1..6usize, 1..100usize);
    let tight = tight.prop_map(|(entries, bytes)| DeltaLimits { entries, bytes });
    prop_oneof![4 => tight, 1 => Just(DeltaLimits::default())]
}

impl World {
    fn take(&mut self, step: Step) {
        let in_flight = self.in_flight.len();
        match step {
            Step::Put(node, key, value) => self.put(node, &key, value),
            Step::Delete(node, key) => self.delete(node, &key),
            Step::Flush(node) => self.flush(node),
            Step::Heartbeat(node) => self.heartbeat(node),
            Step::Advance(ms) => self.advance(Duration::from_millis(u64::from(ms))),
            Step::Deliver(which) if in_flight > 0 => self.deliver(which.index(in_flight)),
            Step::Lose(which) if in_flight > 0 => {
                drop(self.in_flight.remove(which.index(in_flight)))
            }
            Step::Repeat(which) if in_flight > 0 => {
                let (_, from, to, message) = self.in_flight[which.index(in_flight)].clone();
                self.in_flight.push_back((self.now, from, to, message));
            }
            Step::Deliver(_) | Step::Lose(_) | Step::Repeat(_) => (),
            Step::DeliverAll => self.deliver_next(in_flight),
            Step::Connect(a, b) if a == b => (),
            Step::Connect(a, b) => self.connect(a, b),
            Step::Disconnect(a, b) => self.disconnect(a, b),
            Step::DropStaged(node, of) => self[node].drop_staged(&member_id(of)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(256)))]

    /// Nodes that exchange their journals all hold the entries of each.
    ///
    /// Covers B105 in `tests/BEHAVIOURS.md`.
    #[test]
    fn nodes_converge_after_any_network_faults(
        seed in any::<u64>(),
        budget in budgets(),
        meet_first in any::<bool>(),
        steps in vec(steps(), 0..200),
    ) {
        let mut world = World::start(seed, NODES, budget);
        if meet_first {
            world.connect_all();
        }
        for step in steps {
            world.take(step);
            world.check();
        }

        // The network heals, and all nodes converge within four seconds.
        world.connect_all();
        world.run(Duration::from_secs(4));
        world.assert_converges();

        // A converged cluster sends no more deltas.
        let deltas_sent = world.deltas_sent();
        world.run(Duration::from_secs(5));
        prop_assert_eq!(world.deltas_sent(), deltas_sent);
    }
}
