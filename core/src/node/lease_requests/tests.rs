use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::*;
use crate::api::{Command, Config, Input, ProcessEvent, Replicas};
use crate::quorum::{Domain, Mode};
use crate::spec::{Precedence, Voters};
use crate::types::{Address, Blob, Incarnation, NodeId, ProcessId, Stamp};
use crate::wire::message::ConflictNotice;

/// How long a new voter waits before it grants leases.
const ABSTENTION: Duration = Duration::from_secs(6);

/// A lease that is not renewed expires within this time.
const LEASE: Duration = Duration::from_secs(10);

/// A cluster of one node, which is the only voter. It records the node's replies and the processes
/// that the node stops.
struct SingleNode {
    node: Node,
    now: Time,
    request_ids: u64,
    replies: BTreeMap<u64, Reply>,
    stops: Vec<(u64, StopReason)>,
}

fn locks() -> Scope {
    Scope::named("locks")
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

impl SingleNode {
    fn new() -> Self {
        let id = NodeId::new("a").unwrap();
        let mut config = Config::new(id.clone(), Address::new("127.0.0.1:4000").unwrap());
        config.voters = Some(Voters::new([id]));
        config.modes = [(Domain::Registry(locks()), Mode::Exclusive)].into();
        let node = Node::new(config, 7, Time::ZERO);
        let (replies, stops) = (BTreeMap::new(), Vec::new());
        let mut cluster = Self { node, now: Time::ZERO, request_ids: 0, replies, stops };
        cluster.feed(Input::Flush);
        cluster
    }

    fn feed(&mut self, input: Input) {
        self.node.handle(self.now, input);
        while let Some(output) = self.node.poll_output() {
            if let Output::Reply { request_id, reply } = output {
                self.replies.insert(request_id, reply);
            } else if let Output::Stop { number, reason, .. } = output {
                self.stops.push((number, reason));
            }
        }
    }

    /// Advances the clock by `time`, and fires each timer when it is due.
    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some((at, _)) = self.node.poll_timeout().filter(|(at, _)| *at <= end) {
            self.now = at;
            self.feed(Input::Tick);
            self.feed(Input::Flush);
        }
        self.now = end;
    }

    fn request(&mut self, command: Command) -> u64 {
        self.request_ids += 1;
        let (request_id, timeout) = (self.request_ids, Duration::from_secs(60));
        self.feed(Input::Request { request_id, timeout, command });
        request_id
    }

    fn spawn(&mut self) -> ProcessId {
        let request_id = self.request(Command::Spawn { precedence: Precedence::default() });
        let Some(Reply::Spawn(Ok(process))) = self.replies.remove(&request_id) else {
            panic!("expected a process id")
        };
        process
    }

    fn register(&mut self, text: &str, process: &ProcessId) -> u64 {
        let (scope, name, process) = (locks(), name(text), process.clone());
        let (value, replicas) = (Blob::default(), Replicas::One);
        self.request(Command::Register { scope, name, process, value, replicas })
    }

    fn is_granted(&self, request_id: u64) -> bool {
        matches!(self.replies.get(&request_id), Some(Reply::Write(Ok(_))))
    }

    /// Adds a conflicting claim on `claim_key` from another node. The local process `number` loses
    /// the conflict.
    fn lose_conflict(&mut self, claim_key: ClaimKey, number: u64) {
        let incarnation = Incarnation { counter: 1, nonce: 1 };
        let other = MemberId::new(NodeId::new("b").unwrap(), incarnation);
        let node = &mut self.node;
        let loser = node.view.claims.best(&claim_key).unwrap();
        let mut winner = loser.clone();
        winner.rank.process = ProcessId { member_id: other.clone(), number: 1 };
        winner.rank.stamp = Stamp::default();
        let (after, loss) = (Some(winner.clone()), DeletionReason::Ended);
        let _ = node.view.claims.replace(&node.config, &claim_key, None, after, loss);
        assert!(node.view.claims.beats(&claim_key, &winner, &loser));
        let notice = ConflictNotice { claim_key, winner: 1, loser: number };
        node.with_conflicts(|conflicts, own| conflicts.handle_conflict_notice(own, &other, notice));
        self.feed(Input::Flush);
    }
}

/// One input grants the leases on 5,000 names. If the node recursed once per name, it would
/// overflow the small stack of the test thread.
#[test]
fn many_names_are_granted_in_one_input() {
    let mut cluster = SingleNode::new();
    let process = cluster.spawn();
    let request_ids: BTreeSet<u64> =
        (0..5_000).map(|number| cluster.register(&format!("n{number}"), &process)).collect();
    assert!(
        !request_ids.iter().any(|request_id| cluster.is_granted(*request_id)),
        "a new voter grants nothing yet"
    );
    cluster.run_for(ABSTENTION);
    assert!(request_ids.iter().all(|request_id| cluster.is_granted(*request_id)));
}

/// A lease expires while the node is paused. After the pause, the node gets a request to unregister
/// the leased name. The expiry timer has not fired yet.
#[test]
fn name_with_expired_lease_cannot_be_unregistered() {
    let mut cluster = SingleNode::new();
    cluster.run_for(ABSTENTION);
    let process = cluster.spawn();
    let request_id = cluster.register("ledger", &process);
    cluster.feed(Input::Flush);
    assert!(cluster.is_granted(request_id));

    cluster.now = cluster.now + LEASE;
    let (scope, name) = (locks(), name("ledger"));
    let command = Command::Unregister { scope, name: name.clone(), process: process.clone() };
    let request_id = cluster.request(command);
    let number = process.number;
    let not_holder = WriteError::NotHolder { name, process };
    assert_eq!(cluster.replies.get(&request_id), Some(&Reply::Write(Err(not_holder))));
    assert_eq!(cluster.stops, [(number, StopReason::NameLeaseExpired)]);
}

/// A process holds a lease on one name, loses a conflict over another name, and stops. The winning
/// process cannot merge the loser's state yet, because the winner's node is unreachable.
#[test]
fn conflict_loser_gets_and_keeps_no_leased_names() {
    let mut cluster = SingleNode::new();
    cluster.run_for(ABSTENTION);
    let process = cluster.spawn();
    let (scope, cart) = (Scope::named("default"), name("cart"));
    cluster.request(Command::Register {
        scope,
        name: cart.clone(),
        process: process.clone(),
        value: Blob::default(),
        replicas: Replicas::One,
    });
    let request_id = cluster.register("ledger", &process);
    cluster.feed(Input::Flush);
    assert!(cluster.is_granted(request_id));
    let asked = cluster.register("other", &process);

    cluster.lose_conflict(ClaimKey::Name(scope, cart), process.number);
    assert!(matches!(cluster.stops[..], [(_, StopReason::Conflict(_))]), "{:?}", cluster.stops);
    let gone = WriteError::NoProcess { process: process.clone() };
    assert_eq!(cluster.replies.get(&asked), Some(&Reply::Write(Err(gone))));
    let held = |cluster: &SingleNode| {
        cluster.node.view.claims.visible_holder(&ClaimKey::Name(locks(), name("ledger")))
    };
    assert!(held(&cluster).is_some(), "the loser keeps the name until it has stopped");

    let (number, event) =
        (process.number, ProcessEvent::Stopped { state: None, is_state_lost: false });
    cluster.feed(Input::Process { number, event });
    assert!(cluster.node.conflicts.frozen.contains_key(&number), "the loser is not merged yet");
    assert!(held(&cluster).is_none());
}

/// The loser of a name conflict normally waits until the winner has merged the loser's state. Here,
/// the loser unregisters the name, which makes the merge impossible. The loser must therefore stop
/// waiting.
#[test]
fn conflict_loser_can_unregister_the_contested_name() {
    let mut cluster = SingleNode::new();
    let process = cluster.spawn();
    let (scope, name, number) = (Scope::named("default"), name("cart"), process.number);
    let (value, replicas) = (Blob::default(), Replicas::One);
    let (held, holder) = (name.clone(), process.clone());
    cluster.request(Command::Register { scope, name: held, process: holder, value, replicas });
    cluster.lose_conflict(ClaimKey::Name(scope, name.clone()), number);
    assert!(matches!(cluster.stops[..], [(_, StopReason::Conflict(_))]), "{:?}", cluster.stops);

    let request_id = cluster.request(Command::Unregister { scope, name, process });
    assert!(matches!(cluster.replies.get(&request_id), Some(Reply::Write(Ok(_)))));
    cluster.feed(Input::Process {
        number,
        event: ProcessEvent::Stopped { state: None, is_state_lost: false },
    });
    assert!(cluster.node.conflicts.frozen.is_empty(), "the loser still waits");
}
