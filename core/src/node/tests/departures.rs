//! Whole nodes that leave, are drained or fall silent, and what the others learn of that.

use core::assert_matches;

use super::*;
use crate::api::{
    Event, ExitReason, MemberStatus, ProcessEvent, Replicas, Reply, StartedChild, StateLoss,
};
use crate::placement::{Cordon, Rebalance};
use crate::spec::Restart;
use crate::testing::hosts::{Host, Tap};
use crate::testing::network::Network;
use crate::types::{Blob, Name};
use crate::wire::entry::Key;
use crate::wire::message::{Message, Welcome};

type Cluster = Network<Host<Faults>>;

/// What goes wrong on one node.
#[derive(Default)]
struct Faults {
    /// Whether its processes fail to return their states when they stop.
    loses_states: bool,
    /// Whether its processes have no states to return.
    has_no_states: bool,
    /// Whether the requests for the states that it keeps are lost.
    withholds_states: bool,
    /// Whether processes never end when they are told to stop.
    hangs: bool,
}

impl Tap for Faults {
    fn handle(&mut self, node: &mut Node, now: Time, mut input: Input, outputs: &mut Vec<Output>) {
        if self.hangs && matches!(input, Input::Process { event: ProcessEvent::Stopped { .. }, .. })
        {
            return;
        }
        if let Input::Process { event: event @ ProcessEvent::Stopped { .. }, .. } = &mut input
            && (self.loses_states || self.has_no_states)
        {
            *event = ProcessEvent::Stopped { state: None, is_state_lost: self.loses_states };
        } else if let Input::Message { envelope, .. } = &input
            && matches!(envelope.message, Message::ChunkRequest(_))
            && self.withholds_states
        {
            return;
        }
        node.handle(now, input);
        node.handle(now, Input::Flush);
        outputs.extend(core::iter::from_fn(|| node.poll_output()));
    }
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn cart() -> Command {
    let spec = ChildSpec { name: Name::new("cart").ok(), ..ChildSpec::new("cart", "") };
    Command::Start { scope: scope(), spec }
}

impl Cluster {
    fn with_one_worker(configure: fn(&mut Config)) -> Self {
        let mut cluster = Self::new(0);
        cluster.delay = [ms(1), ms(20)];
        cluster.add_worker(0, configure);
        cluster
    }

    /// Returns two workers. The node 0 runs the child `cart`.
    fn with_cart(configure: fn(&mut Config)) -> (Self, StartedChild) {
        let mut cluster = Self::with_one_worker(configure);
        let reply = cluster.request(0, cart());
        let Reply::Start(Ok(started)) = reply else { panic!("{reply:?}") };
        cluster.add_worker(1, configure);
        (cluster, started)
    }

    fn boot_worker(&mut self, number: usize, configure: fn(&mut Config)) {
        let mut config = Config::new(id(number), address(number));
        config.kinds = ["cart".into()].into();
        config.seeds.extend((number != 0).then(|| address(0)));
        configure(&mut config);
        self.boot(number, config, Faults::default());
    }

    fn add_worker(&mut self, number: usize, configure: fn(&mut Config)) {
        self.boot_worker(number, configure);
        self.run_for(ms(5_000));
    }

    /// Passes a request to a node, and runs for a moment without waiting for the reply.
    fn submit(&mut self, number: usize, command: Command) {
        let request_id = self.random.draw();
        self.input(number, Input::Request { request_id, timeout: ms(60_000), command });
        self.run_for(ms(600));
    }

    fn status(&self, number: usize, of: usize) -> Option<MemberStatus> {
        let mut members = self[number].node.members();
        members.find(|(node, _)| **node == id(of)).map(|(_, view)| view.status)
    }

    fn losses(&self) -> Vec<StateLoss> {
        let losses = self.log.iter().filter_map(|(.., output)| {
            let Output::Event(Event::StateLost { reason, .. }) = output else { return None };
            Some(*reason)
        });
        losses.collect()
    }

    fn evict(&mut self, number: usize, other: usize) -> Reply {
        self.request(number, Command::Evict { node: id(other), at_once: false })
    }
}

/// The last member of a cluster drops its states at once. But a silent peer may only be behind a
/// partition, and can fetch the state after all.
#[test]
fn leaving_node_keeps_a_state_when_its_only_peer_falls_silent() {
    // With rare ticks, the same input finds the peer down and runs the periodic checks.
    for (has_claimed, tick) in [(true, ms(7)), (false, ms(7)), (true, ms(500)), (false, ms(500))] {
        // No member is eligible, because the peer is cordoned, or is full once it has claimed.
        let (mut cluster, _) = Cluster::with_cart(|config| config.max_children = Some(1));
        let cordon = (!has_claimed).then_some(Cordon::Closed);
        cluster.submit(1, Command::SetCordon { node: id(1), cordon });
        cluster[0].tap.withholds_states = true;
        cluster.submit(0, Command::Leave);
        cluster.run_for(ms(600));
        cluster.unplug(0);
        cluster.run_for(ms(100));

        let end = cluster.now + ms(20_000);
        while cluster.status(0, 1) != Some(MemberStatus::Down) && cluster.losses().is_empty() {
            assert!(cluster.now < end, "the peer is still up");
            cluster.now = cluster.now + tick;
            cluster.input(0, Input::Tick);
        }
        assert_eq!(cluster.losses(), [], "claimed: {has_claimed}, a tick every {tick:?}");
        assert_eq!(cluster[0].node.kept_states().count(), 1);
    }
}

/// The leaving node offers the name for as long as it has not learned that the child has ended.
#[test]
fn names_pass_to_the_next_process_but_not_to_the_next_generation() {
    for is_created_again in [false, true] {
        let (mut cluster, StartedChild { child, process, .. }) = Cluster::with_cart(|_| ());
        let name = Name::new("alias").unwrap();
        let value = Blob::default();
        let replicas = Replicas::One;
        cluster.submit(0, Command::Register { scope: scope(), name, process, value, replicas });
        cluster.submit(1, Command::SetCordon { node: id(1), cordon: Some(Cordon::Closed) });
        cluster.submit(0, Command::Leave);

        if is_created_again {
            cluster.delay_bulk(1, 0, ms(10_000));
            cluster.submit(1, Command::Terminate { scope: scope(), child });
        }
        cluster.submit(1, Command::SetCordon { node: id(1), cordon: None });
        cluster.submit(1, cart());
        assert_eq!(cluster[1].node.supervisor.runs().instances().len(), 1);
        assert_eq!(cluster[1].node.own_names().count(), usize::from(!is_created_again));
    }
}

/// A temporary child continues only from a state, so without one a move is its end.
#[test]
fn temporary_child_that_cannot_move_is_reported_once() {
    for (loses_states, loss) in [(false, StateLoss::Interrupted), (true, StateLoss::Failed)] {
        let mut cluster = Cluster::with_one_worker(|_| ());
        let spec = ChildSpec { restart: Restart::Temporary, ..ChildSpec::new("cart", "") };
        cluster.submit(0, Command::Start { scope: scope(), spec });
        cluster.add_worker(1, |_| ());
        cluster[0].tap = Faults { loses_states, has_no_states: true, ..Faults::default() };
        cluster.submit(0, Command::SetCordon { node: id(0), cordon: Some(Cordon::Drained) });
        cluster.run_for(ms(5_000));
        assert_eq!(cluster.losses(), [loss]);
        assert_eq!(cluster[1].node.children().count(), 0);
    }
}

#[test]
fn move_whose_state_never_arrives_is_aborted_and_reported() {
    let rebalance = |config: &mut Config| {
        config.rebalance = Rebalance::Active { stable_for: ms(1_000) };
    };
    let mut cluster = Cluster::with_one_worker(rebalance);
    (0..8).for_each(|_| cluster.submit(0, start_cart()));
    cluster[0].tap.withholds_states = true;
    cluster.add_worker(1, rebalance);
    cluster.run_for(ms(10_000));
    let next = cluster.log.iter().find_map(|(.., output)| {
        let Output::Event(Event::MoveAborted { next, .. }) = output else { return None };
        Some(next)
    });
    assert_eq!(next, Some(&id(0)));
    assert_eq!(cluster.losses(), []);
}

/// The node 2 may hear from the node 1 first. It must not take the two generations for duplicates.
#[test]
fn new_generation_follows_the_end_that_a_member_has_missed() {
    let (mut cluster, first) = Cluster::with_cart(|_| ());
    cluster.add_worker(2, |_| ());
    cluster.unplug(2);
    cluster.submit(0, Command::Terminate { scope: scope(), child: first.child });
    let end = Key::Ended(scope(), first.child, first.generation).encode();
    let has_end = |node: &Node| node.replication.value(node.member_id().unwrap(), &end).is_some();
    assert!(!has_end(&cluster[1].node));
    cluster.submit(1, cart());
    assert!(has_end(&cluster[1].node));
}

#[test]
fn eviction_does_not_report_states_that_were_lost_before_it() {
    let rebalance = |config: &mut Config| {
        config.rebalance = Rebalance::Active { stable_for: ms(1_000) };
    };
    let mut cluster = Cluster::with_one_worker(rebalance);
    (0..8).for_each(|_| cluster.submit(0, start_cart()));
    cluster[0].tap.loses_states = true;
    cluster.add_worker(1, rebalance);
    cluster.run_for(ms(5_000));
    assert!(cluster.losses().contains(&StateLoss::Failed));

    cluster[0].tap.loses_states = false;
    assert_eq!(cluster.evict(1, 0), Reply::Evict(Ok(())));
}

#[test]
fn eviction_does_not_report_states_that_an_earlier_incarnation_has_lost() {
    let (mut cluster, _) = Cluster::with_cart(|_| ());
    cluster[0].tap.hangs = true;
    cluster.submit(0, Command::SetCordon { node: id(0), cordon: Some(Cordon::Drained) });

    // A peer refuses the incarnation of the drained node, whose process does not stop.
    let node = &mut cluster[0].node;
    let counter = node.member_id().unwrap().incarnation().counter + 1;
    node.membership.handle_welcome(&id(1), &Welcome { counter, ..Welcome::default() });
    cluster.input(0, Input::Tick);
    cluster.run_for(ms(10_000));
    assert_eq!(cluster.losses(), [StateLoss::Interrupted]);

    assert_eq!(cluster.evict(1, 0), Reply::Evict(Ok(())));
}

/// Otherwise the new node would route to the silent member, and wait for it, for a failure timeout.
#[test]
fn new_node_never_takes_a_long_silent_member_for_up() {
    let mut cluster = Cluster::with_one_worker(|_| ());
    cluster.add_worker(1, |_| ());
    cluster.unplug(1);
    cluster.run_for(ms(20_000));

    cluster.cut_link(1, 2);
    cluster.boot_worker(2, |_| ());
    let end = cluster.now + ms(5_000);
    while cluster.step(end) {
        let status = cluster.status(2, 1);
        assert_matches!(status, None | Some(MemberStatus::Down));
    }
    assert_eq!(cluster.status(2, 1), Some(MemberStatus::Down));
}

/// The node 2 is cut off while a member list is in force, and so never sees that list.
#[test]
fn node_that_has_missed_a_removal_learns_of_it_from_its_peers() {
    let mut cluster = Cluster::with_one_worker(|_| ());
    (1..=2).for_each(|number| cluster.add_worker(number, |_| ()));
    cluster.kill(1);
    cluster.cut_link(0, 2);
    cluster.run_for(ms(5_000));
    for members in [Some([id(0), id(2)].into()), None] {
        cluster
            .submit(0, Command::SetMembers { members, in_advance: false, replicas: Replicas::One });
    }
    assert_eq!([cluster.status(0, 1), cluster.status(2, 1)], [None, Some(MemberStatus::Down)]);

    cluster.heal();
    cluster.run_for(ms(10_000));
    assert_eq!([cluster.status(0, 1), cluster.status(2, 1)], [None, None]);
}

#[test]
fn evicted_node_exits_although_a_peer_never_acknowledges_its_leave() {
    let mut cluster = Cluster::with_one_worker(|_| ());
    cluster.add_worker(1, |_| ());
    cluster.delay_bulk(1, 0, ms(600_000));
    cluster.submit(0, Command::Evict { node: id(1), at_once: false });
    let has_exited = |cluster: &Cluster| {
        cluster.log.iter().any(|(.., output)| *output == Output::Exit(ExitReason::Evicted))
    };
    cluster.run_for(ms(20_000));
    assert!(!has_exited(&cluster));
    cluster.run_for(ms(15_000));
    assert!(has_exited(&cluster));
}
