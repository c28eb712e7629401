//! Tests of what the voter, the holder and the acceptor learn from the rest of the node.

use core::assert_matches;
use core::time::Duration;

use super::*;
use crate::crdt::{DeltaLimits, Journal, Written};
use crate::leases::LeaseOutput;
use crate::node::cluster::cluster;
use crate::node::tests::peers::join;
use crate::node::tests::{bootstrap_node, member, scope};
use crate::node::{Node, STEPS_MAX};
use crate::quorum::Quorums;
use crate::quorum::mode::Mode;
use crate::replication::ReplicationOutput;
use crate::resolution::Precedence;
use crate::spec::VoterStore;
use crate::testing::network::id;
use crate::types::{ChildId, Stamp};
use crate::wire::entry::RankInputs;
use crate::wire::message::VoteAnswer;

const CHILD: ChildId = ChildId::from_bytes([3; 16]);

/// The leasing of node 0, next to a node that provides the journals.
struct Fixture {
    node: Node,
    leasing: Leasing,
}

impl Fixture {
    /// The node has started at time zero, and it is now one minute later.
    fn new(voters: &[usize]) -> Self {
        let mut node = bootstrap_node();
        let voters = Voters::new(voters.iter().copied().map(id));
        let acceptor =
            Acceptor::new(VoterSet::of(&voters), &VoterStore::Empty, voters.promise(), node.now);
        node.config.voters = Some(voters);
        node.config.modes.insert(scope(), Mode::Exclusive);
        let leasing = Leasing::new(&node.config, Some(acceptor), 1, node.now);
        node.now = Time::from_millis(60_000);
        Self { node, leasing }
    }

    /// Copies a journal of `peer` that claims the child, without telling the voter.
    fn copy_claim(&mut self, peer: usize, value: Blob) -> Change {
        let peer = member(peer, 1);
        let mut journal = Journal::new();
        let change = journal.put(claim_key().encode(), value);
        let delta = journal.delta(&peer, 0, DeltaLimits::default()).unwrap();
        self.node.replication.handle_peer(self.node.now, &peer);
        self.node.replication.handle_delta(self.node.now, &peer, delta);
        change
    }

    fn apply(&mut self, writer: &MemberId, change: &Change) {
        self.leasing.handle_claim(&cluster!(self.node), writer, &claim_key(), change);
    }

    fn claim(&mut self, peer: usize, value: Blob) {
        let change = self.copy_claim(peer, value);
        self.apply(&member(peer, 1), &change);
    }

    fn release(&mut self, writer: &MemberId) {
        self.apply(writer, &Change::vanished(2, &claim_key().encode(), &Blob::default()));
    }

    fn grants(&mut self, peer: usize, epoch: u64) -> bool {
        let request = LeaseRequest { epoch, attempt: 1 };
        let responses =
            self.leasing.handle_request(&cluster!(self.node), &member(peer, 1), request);
        let [Response::Send(_, Message::LeaseReply(reply))] = &responses[..] else { return false };
        0 < reply.have && reply.refused.is_empty()
    }

    fn change_voters(&mut self, voters: &[usize]) {
        let nodes = voters.iter().copied().map(id).collect();
        let next = self.leasing.voter_set().unwrap().followed_by(nodes);
        let (is_new, persist) = self.leasing.adopt(&cluster!(self.node), &next);
        assert!(is_new && persist.is_some());
    }

    /// Claims the child for this node, and returns a reply that grants its first lease request.
    fn claim_here(&mut self) -> LeaseReply {
        let me = self.node.me.clone().unwrap();
        let key = claim_key().encode();
        let version = self.node.replication.put(key.clone(), claim(7));
        self.apply(&me, &Change { version, key, before: None, after: Written::Value(claim(7)) });
        self.leasing.holder.handle_flush(self.node.now, version);
        LeaseReply {
            session: me.key(),
            epoch: self.leasing.voter_set().unwrap().epoch,
            attempt: 1,
            part: 0,
            parts: 1,
            have: version,
            refused: Vec::new(),
            abstains_ms: 0,
        }
    }

    fn receive(&mut self, voter: usize, reply: LeaseReply) {
        self.leasing.handle_reply(&cluster!(self.node), &member(voter, 1), reply);
    }

    fn holds(&self) -> bool {
        self.leasing.holder.held_until(&(scope(), CHILD)).is_some()
    }
}

fn claim_key() -> Key {
    Key::Claim(scope(), CHILD)
}

fn claim(fencing_token: u64) -> Blob {
    let plain = RankInputs::unsupervised(1, Stamp::default(), Precedence::default());
    let entry = ClaimEntry {
        rank_inputs: RankInputs { fencing_token: Some(fencing_token), ..plain },
        epoch: 0,
        running: false,
        has_exited: false,
        has_started: false,
        predecessor: None,
        crashes: 0,
        creator: member(0, 1).key(),
        failure: None,
        includes: Default::default(),
        inherited: <_>::default(),
    };
    entry.encode()
}

#[test]
fn voter_keeps_its_promises_across_a_change_and_answers_only_the_current_epoch() {
    let mut fixture = Fixture::new(&[0, 1]);
    fixture.claim(1, claim(10));
    fixture.claim(2, claim(20));
    assert!(fixture.grants(1, 1));
    fixture.change_voters(&[0, 1, 2]);
    assert!(!fixture.grants(2, 2));
    assert_eq!([1, 2, 3].map(|epoch| fixture.grants(1, epoch)), [false, true, false]);
    fixture.change_voters(&[1, 2]);
    assert!(!fixture.grants(1, 3));
}

#[test]
fn added_voter_knows_the_existing_claims_and_abstains_after_a_recent_start() {
    let mut fixture = Fixture::new(&[1]);
    fixture.node.quorums = Quorums::new(&fixture.node.config.modes, fixture.node.now);
    fixture.claim(1, claim(10));
    fixture.claim(2, claim(20));
    fixture.claim(3, "unreadable".into());
    fixture.change_voters(&[0, 1]);
    assert!(!fixture.grants(1, 2));
    fixture.node.now = Time::from_millis(120_000);
    assert_eq!([3, 1, 2].map(|peer| fixture.grants(peer, 2)), [false, true, false]);
}

/// The origin of the monotonic clock can lie long before the start of the node.
#[test]
fn waits_after_a_restart_last_a_whole_promise_from_the_start() {
    let Fixture { node, .. } = Fixture::new(&[0]);
    let promise = node.config.voters.as_ref().unwrap().promise();
    let config = Config { voter_store: VoterStore::Empty, ..node.config.clone() };
    let mut node = Node::new(config, 1, node.now);
    assert_eq!(node.leasing.voter().unwrap().abstains_for(node.now), promise);

    let early = (node.now + promise).saturating_sub(Duration::from_micros(1));
    let ballot = Ballot { round: 1, proposer: member(1, 1).key() };
    let proposal = Proposal { epoch: 1, ballot, nodes: None };
    let acceptor = node.leasing.acceptor.as_mut().unwrap();
    assert!(acceptor.handle_proposal(early, &id(1), proposal).is_err());
}

#[test]
fn released_key_passes_only_to_a_readable_claim_with_a_higher_fencing_token() {
    let mut fixture = Fixture::new(&[0]);
    for (peer, value) in [(1, claim(10)), (2, claim(9)), (3, "unreadable".into()), (4, claim(11))] {
        fixture.claim(peer, value);
    }
    assert!(fixture.grants(1, 1));
    fixture.release(&member(1, 1));
    assert_eq!([2, 3, 4].map(|peer| fixture.grants(peer, 1)), [false, false, true]);
}

#[test]
fn removing_the_journal_of_a_stopped_holder_releases_nothing() {
    let mut fixture = Fixture::new(&[0]);
    fixture.claim(1, claim(10));
    fixture.claim(2, claim(20));
    assert!(fixture.grants(1, 1));
    fixture.leasing.handle_stopped(&cluster!(fixture.node), &member(1, 1));
    fixture.release(&member(1, 1));
    fixture.leasing.handle_heartbeat(&cluster!(fixture.node));
    assert!(!fixture.grants(2, 1));
}

#[test]
fn claim_that_waits_in_the_backlog_is_not_granted() {
    let mut fixture = Fixture::new(&[0]);
    let changes = alloc::vec![fixture.copy_claim(1, claim(10)); STEPS_MAX + 1];
    let output = ReplicationOutput::Changed { member_id: member(1, 1), changes };
    assert_eq!(fixture.node.view.backlog_mut().defer(output, None, STEPS_MAX), None);
    assert!(!fixture.grants(1, 1));
}

#[test]
fn own_lease_needs_a_majority_of_the_current_voters_that_know_the_claim() {
    let mut fixture = Fixture::new(&[1, 2]);
    fixture.change_voters(&[1, 2, 3]);
    let reply = fixture.claim_here();
    fixture.receive(1, LeaseReply { have: reply.have - 1, ..reply.clone() });
    fixture.receive(2, reply.clone());
    assert!(!fixture.holds());
    fixture.receive(3, reply);
    assert!(fixture.holds());
}

#[test]
fn own_lease_ends_with_its_claim_its_incarnation_or_its_time() {
    let endings: [fn(&mut Fixture); 3] = [
        |fixture| fixture.release(&fixture.node.me.clone().unwrap()),
        |fixture| fixture.leasing.abandon(fixture.node.now),
        |fixture| assert!(fixture.leasing.expire(fixture.node.now + Duration::from_secs(5))),
    ];
    for end in endings {
        let mut fixture = Fixture::new(&[1]);
        let reply = fixture.claim_here();
        fixture.receive(1, reply);
        // Node 0 stands for an earlier incarnation of this node.
        for rival in [0, 2] {
            fixture.claim(rival, claim(20));
            fixture.release(&member(rival, 1));
        }
        assert!(fixture.holds());
        end(&mut fixture);
        assert!(!fixture.holds());
    }
}

#[test]
fn only_valid_proposals_of_the_current_epoch_get_a_vote() {
    let sender = member(1, 1);
    let ballot = Ballot { round: 1, proposer: sender.key() };
    let valid = Proposal { epoch: 1, ballot, nodes: Some([0, 1].map(id).into()) };
    let Fixture { node, mut leasing } = Fixture::new(&[0]);
    for proposal in [
        Proposal { epoch: 0, ..valid.clone() },
        Proposal { epoch: 2, ..valid.clone() },
        Proposal { ballot: Ballot { proposer: member(1, 2).key(), ..ballot }, ..valid.clone() },
        Proposal { ballot: Ballot { round: EPOCHS_MAX, ..ballot }, ..valid.clone() },
        Proposal { nodes: Some([0, 1, 2].map(id).into()), ..valid.clone() },
        valid.clone(),
    ] {
        let response = leasing.handle_proposal(&node.cluster(), &sender, proposal.clone());
        assert_eq!(matches!(response, Some(Response::Emit(_))), proposal == valid, "{proposal:?}");
    }
    let Some(Response::Send(_, Message::Vote(vote))) = leasing.handle_persisted(1, false) else {
        panic!("the proposer gets no answer");
    };
    assert_eq!(vote.answer, VoteAnswer::NotStored);
}

#[test]
fn only_valid_successors_of_the_voter_set_are_adopted() {
    let mut fixture = Fixture::new(&[0]);
    let first = fixture.leasing.voter_set().unwrap().clone();
    fixture.change_voters(&[0, 1]);
    let second = fixture.leasing.voter_set().unwrap().clone();
    let third = second.followed_by([id(1)].into());
    let foreign = VoterSet { lineage: Vec::from([1, 2]), ..third.clone() };
    for theirs in [first, second.followed_by([].into()), second, foreign, third.clone()] {
        let response = fixture.leasing.handle_voter_set(&id(1), theirs.clone());
        assert_eq!(matches!(response, Some(Response::Adopt(_))), theirs == third, "{theirs}");
    }
}

/// Every incarnation numbers its lease requests from 1. A reply to an earlier incarnation can
/// therefore match a request of the current incarnation. Such a reply must not grant a lease.
#[test]
fn replies_to_previous_incarnation_grant_nothing() {
    let node = bootstrap_node();
    let earlier = member(0, 1);
    let present = member(0, 2);
    let cluster = Cluster { me: Some(&present), ..node.cluster() };
    let voters = [0, 1, 2].map(|node| member(node, 1));
    let mut config = node.config.clone();
    config.voters = Some(Voters::new(voters.iter().map(|voter| voter.node().clone())));
    let mut leasing = Leasing::new(&config, None, 1, Time::ZERO);
    leasing.holder.handle_claimed(Time::ZERO, (scope(), ChildId::from_bytes([3; 16])), 1, 1, 7);
    leasing.holder.handle_flush(Time::ZERO, 1);
    while leasing.holder.poll_output().is_some() {}
    let mut answer = |session: &MemberId| {
        let reply = LeaseReply {
            session: session.key(),
            epoch: 1,
            attempt: 1,
            part: 0,
            parts: 1,
            have: 1,
            refused: Vec::new(),
            abstains_ms: 0,
        };
        voters.iter().for_each(|voter| leasing.handle_reply(&cluster, voter, reply.clone()));
        leasing.holder.poll_output()
    };
    assert_eq!(answer(&earlier), None);
    let granted = answer(&present);
    assert_matches!(granted, Some(LeaseOutput::Granted { number: 1, .. }));
}

/// If the majority is already gone, the leases expire whether or not this voter stays. Its leave
/// must then neither wait nor fail.
#[test]
fn leaving_voter_is_needed_only_while_it_completes_a_majority() {
    for (other_voters, is_needed) in [(&[][..], false), (&[1], true), (&[1, 2], false)] {
        let mut fixture = Fixture::new(&[0, 1, 2]);
        for &peer in other_voters.iter().chain(&[3]) {
            join(&mut fixture.node, &member(peer, 1));
        }
        fixture.claim(3, claim(10));
        let is_found_needed = fixture.leasing.is_needed_as_voter(&fixture.node.cluster(), &[]);
        assert_eq!(is_found_needed, is_needed, "with the voters {other_voters:?}");
    }
}
