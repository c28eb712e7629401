//! Whole nodes whose bulk frames lag far behind their heartbeats.

use alloc::format;
use core::assert_matches;

use super::*;
use crate::api::{Replicas, Reply, StartReason};
use crate::spec::Restart;
use crate::testing::hosts::{Host, Tap};
use crate::testing::network::Network;
use crate::types::{ChildId, Name};
use crate::wire::entry::Key;

type Cluster = Network<Host<Observer>>;

#[derive(Default)]
struct Observer {
    starts: Vec<(ChildId, StartReason)>,
}

impl Tap for Observer {
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>) {
        node.handle(now, input);
        node.handle(now, Input::Flush);
        while let Some(output) = node.poll_output() {
            if let Output::Start(start) = &output {
                self.starts.push((start.child, start.reason));
            }
            outputs.push(output);
        }
    }
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Cluster {
    fn of(size: usize, seed: u64) -> Self {
        let mut cluster = Self::new(seed);
        cluster.delay = [ms(1), ms(20)];
        (0..size).for_each(|number| cluster.boot_worker(number));
        cluster.run_for(ms(5_000));
        cluster
    }

    fn boot_worker(&mut self, number: usize) {
        self.boot_worker_for(number, "cart");
    }

    fn boot_worker_for(&mut self, number: usize, kind: &str) {
        let mut config = Config::new(id(number), address(number));
        config.kinds = [kind.into()].into();
        config.seeds.extend((number != 0).then(|| address(0)));
        self.boot(number, config, Observer::default());
    }

    fn create(&mut self, creator: usize, label: u64) -> ChildId {
        let name = Name::new(format!("{label}")).unwrap();
        let spec = ChildSpec { name: Some(name), ..ChildSpec::new("cart", "") };
        let reply = self.request(creator, Command::Start { scope: scope(), spec });
        let Reply::Start(Ok(started)) = reply else { panic!("{reply:?}") };
        started.child
    }

    fn terminate(&mut self, number: usize, child: ChildId) {
        let reply = self.request(number, Command::Terminate { scope: scope(), child });
        assert_matches!(reply, Reply::Terminate(Ok(_)));
    }

    fn starts_of(&self, child: ChildId) -> usize {
        let starts = self.machines().flat_map(|(_, host)| &host.tap.starts);
        starts.filter(|(started, _)| *started == child).count()
    }

    fn has_end_records(&self) -> bool {
        let journals = self.machines().flat_map(|(_, host)| host.node.journals());
        journals.flat_map(|(_, journal)| journal.iter()).any(|(key, ..)| Key::is_end_key(key))
    }
}

/// Node 3 joins and asks node 1 for the journal of the child's dead creator. All other nodes delete
/// that journal while it is in flight.
#[test]
fn terminated_child_stays_ended_when_a_node_joins_over_slow_links() {
    for seed in 0..3 {
        let mut cluster = Cluster::of(3, seed);
        let child = cluster.create(2, seed);
        cluster.run_for(ms(1_000 + 130 * seed));
        cluster.kill(2);
        cluster.terminate(0, child);
        let starts = cluster.starts_of(child);
        cluster.run_for(ms(3_000));

        for (from, delay) in [(0, 3_200), (1, 2_800), (2, 3_000)] {
            cluster.delay_bulk(from, 3, ms(delay));
        }
        cluster.boot_worker(2);
        cluster.run_for(ms(100));
        cluster.boot_worker(3);
        cluster.run_for(ms(400));
        cluster.delay_bulk(3, 0, ms(10_000));
        cluster.delay_bulk(3, 2, ms(7_900));
        cluster.run_for(ms(2_300));
        cluster.delay_bulk(1, 3, ms(8_200));
        cluster.run_for(ms(24_000));

        cluster.heal();
        cluster.run_for(ms(30_000));
        assert_eq!(cluster.starts_of(child), starts, "seed {seed}");
        assert!(!cluster.has_end_records(), "seed {seed}");
    }
}

/// The child's next owner hears at once that the process is gone, but only much later why.
#[test]
fn terminated_child_is_not_started_by_a_node_that_hears_late_from_the_terminator() {
    let mut cluster = Cluster::of(2, 0);
    let children = Vec::from_iter((0..30).map(|label| cluster.create(0, label)));
    cluster.boot_worker(2);
    cluster.run_for(ms(400));
    cluster.delay_bulk(0, 2, ms(8_000));
    children.iter().for_each(|child| cluster.terminate(0, *child));
    cluster.run_for(ms(10_000));
    assert_eq!(cluster[2].tap.starts, []);
}

/// Node 1 leaves, and dies before node 0 has fetched the states of its children. If it restarts,
/// the entries of its earlier incarnation become invalid, including the offers of these states.
#[test]
fn child_whose_state_dies_with_the_source_of_its_move_fails_over() {
    for restart in [Restart::Permanent, Restart::Temporary] {
        // The kind that node 1 runs after its restart decides which node takes the children.
        for kind in [None, Some("other"), Some("cart")] {
            let mut cluster = Cluster::of(2, 0);
            for _ in 0..10 {
                let spec = ChildSpec { restart, ..ChildSpec::new("cart", "") };
                cluster.request(0, Command::Start { scope: scope(), spec });
            }
            let moving = cluster[1].tap.starts.len();
            assert!(0 < moving);
            cluster[0].tap.starts.clear();

            // The offers arrive after one second, and the states would arrive after two.
            cluster.delay_bulk(1, 0, ms(1_000));
            let timeout = ms(30_000);
            cluster.input(1, Input::Request { request_id: 0, timeout, command: Command::Leave });
            cluster.run_for(ms(1_500));
            assert_eq!(cluster[0].node.tables().handovers, moving);
            cluster.kill(1);
            cluster.heal();
            if let Some(kind) = kind {
                cluster.boot_worker_for(1, kind);
            }
            cluster.run_for(ms(30_000));

            let starts = cluster.machines().flat_map(|(_, host)| &host.tap.starts);
            let reasons = Vec::from_iter(starts.map(|(_, reason)| *reason));
            let expected = if restart == Restart::Temporary { 0 } else { moving };
            assert_eq!(
                reasons,
                [StartReason::FailedOver].repeat(expected),
                "{restart:?}, {kind:?}"
            );
        }
    }
}

/// The view adds the entries of a returning member in batches. A reply in between would confirm a
/// write that lookups do not show yet.
#[test]
fn reply_waits_until_the_view_shows_a_returning_member() {
    let mut cluster = Cluster::of(2, 0);
    let Reply::Spawn(Ok(process)) =
        cluster.request(1, Command::Spawn { precedence: <_>::default() })
    else {
        panic!("the process does not start")
    };
    let replies = (0..5).map(|label| {
        let name = Name::new(format!("{label}")).unwrap();
        let (process, value, replicas) = (process.clone(), <_>::default(), Replicas::All);
        cluster.request(1, Command::Register { scope: scope(), name, process, value, replicas })
    });
    let Some(Reply::Write(Ok(token))) = Vec::from_iter(replies).pop() else { panic!("no token") };

    let now = cluster.now;
    let node = &mut cluster[0].node;
    node.set_visible(&process.member_id, false);
    node.handle(now, Input::Tick);
    assert_eq!(node.names().count(), 0);
    node.config.tuning.batch_max = 1;
    node.set_visible(&process.member_id, true);
    let command = Command::CatchUp { token };
    node.handle(now, Input::Request { request_id: 1, timeout: ms(1_000), command });
    let reply = Output::Reply { request_id: 1, reply: Reply::CatchUp(Ok(())) };
    let is_answered = (0..20).any(|_| {
        node.handle(now, Input::Tick);
        outputs(node).contains(&reply)
    });
    assert_eq!((is_answered, node.names().count()), (true, 5));
}
