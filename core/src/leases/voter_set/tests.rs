//! Tests for changing the voter set. Messages are lost and reordered, and nodes crash and restart
//! from their persisted records.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::*;
use crate::api::Output;
use crate::spec::voter_set::Accepted;
use crate::spec::voter_set::Ballot;
use crate::spec::voter_set::VoterRecord;
use crate::spec::voter_set::VoterRecordError;
use crate::spec::voter_set::VoterStore;
use crate::types::id::MemberKey;
use crate::types::limits::LINEAGE_MAX;
use crate::types::{Incarnation, MemberId, Random, Time};
use crate::wire::message::Proposal;
use crate::wire::message::Vote;
use crate::wire::message::VoteAnswer;

const PROMISE: Duration = Duration::from_secs(5);

fn id(number: usize) -> NodeId {
    NodeId::new(format!("n{number}")).unwrap()
}

fn first(count: usize) -> VoterSet {
    VoterSet { epoch: 1, nodes: (0..count).map(id).collect(), lineage: Vec::new() }
}

/// Returns the number and the record from an `Output::Persist`.
fn written(output: Output) -> (u64, VoterRecord) {
    let Output::Persist { number, record } = output else { panic!("nothing to persist") };
    (number, record)
}

enum Packet {
    Proposal(Proposal),
    Vote(Vote),
    VoterSet(VoterSet),
}

/// The parts of a node that deal with the voter set.
struct Member {
    me: NodeId,
    counter: u64,
    acceptor: Acceptor,
    proposer: Proposer,
    /// The voter's record on the simulated disk. `saving` contains the records that are not written
    /// yet.
    disk: VoterStore,
    saving: Vec<Output>,
    configured: VoterSet,
}

impl Member {
    fn new(number: usize, voter_set: &VoterSet) -> Self {
        Self {
            me: id(number),
            counter: 1,
            acceptor: Acceptor::new(voter_set.clone(), &VoterStore::Empty, PROMISE, Time::ZERO),
            proposer: Proposer::new(Random::new(number as u64)),
            disk: VoterStore::Empty,
            saving: Vec::new(),
            configured: voter_set.clone(),
        }
    }

    fn crash(&mut self, now: Time) {
        self.counter += 1;
        self.saving.clear();
        self.acceptor = Acceptor::new(self.configured.clone(), &self.disk, PROMISE, now);
        self.proposer = Proposer::new(Random::new(self.counter));
    }

    fn key(&self) -> MemberKey {
        let incarnation = Incarnation { counter: self.counter, nonce: 1 };
        MemberId::new(self.me.clone(), incarnation).key()
    }

    fn adopt(&mut self, now: Time, voter_set: VoterSet) {
        if self.acceptor.voter_set().epoch < voter_set.epoch {
            self.saving.extend(self.acceptor.handle_voter_set(now, voter_set.clone()));
            self.proposer.handle_voter_set(now, &voter_set);
        }
    }
}

/// A cluster, its messages in flight, and all voter sets that were ever decided.
struct Model {
    random: Random,
    now: Time,
    members: Vec<Member>,
    in_flight: Vec<(NodeId, NodeId, Packet)>,
    decided: Vec<VoterSet>,
    request_ids: u64,
    done: usize,
}

impl Model {
    fn new(seed: u64, count: usize, voters: usize) -> Self {
        let voter_set = first(voters);
        Self {
            random: Random::new(seed),
            now: Time::ZERO,
            members: (0..count).map(|number| Member::new(number, &voter_set)).collect(),
            in_flight: Vec::new(),
            decided: Vec::from([voter_set]),
            request_ids: 0,
            done: 0,
        }
    }

    fn member(&mut self, node: &NodeId) -> &mut Member {
        self.members.iter_mut().find(|member| member.me == *node).unwrap()
    }

    fn ask(&mut self, at: usize, change: VoterChange) {
        self.request_ids += 1;
        let (now, request_id) = (self.now, self.request_ids);
        self.members[at].proposer.ask(now, request_id, change);
    }

    fn deliver(&mut self, at: usize) {
        let (from, to, message) = self.in_flight.swap_remove(at);
        let now = self.now;
        let member = self.member(&to);
        let mut answers = Vec::new();
        match message {
            Packet::Proposal(proposal) if proposal.epoch != member.acceptor.voter_set().epoch => {
                answers.push(Packet::VoterSet(member.acceptor.voter_set().clone()));
            }
            Packet::Proposal(proposal) => {
                match member.acceptor.handle_proposal(now, &from, proposal) {
                    Ok(persist) => member.saving.extend(persist),
                    Err(vote) => answers.push(Packet::Vote(vote)),
                }
            }
            Packet::Vote(vote) => member.proposer.handle_vote(now, &from, vote),
            Packet::VoterSet(theirs) => {
                let ours = member.acceptor.voter_set().clone();
                if theirs.epoch < ours.epoch {
                    answers.push(Packet::VoterSet(ours));
                }
                member.adopt(now, theirs);
            }
        }
        self.in_flight
            .extend(answers.into_iter().map(|message| (to.clone(), from.clone(), message)));
        self.drain();
    }

    fn save(&mut self, at: usize) {
        let member = &mut self.members[at];
        if member.saving.is_empty() {
            return;
        }
        let (number, record) = written(member.saving.remove(0));
        member.disk = VoterStore::Holds(record);
        if let Some((to, vote)) = member.acceptor.handle_stored(number, true) {
            self.in_flight.push((member.me.clone(), to, Packet::Vote(vote)));
        }
    }

    /// Runs the timeouts of all proposers, and carries out their outputs.
    fn drain(&mut self) {
        for at in 0..self.members.len() {
            let now = self.now;
            let member = &mut self.members[at];
            let (key, voter_set) = (member.key(), member.acceptor.voter_set().clone());
            member.proposer.handle_timeout(now, key, &voter_set);
            while let Some(verdict) = self.members[at].proposer.outputs.pop_front() {
                let me = self.members[at].me.clone();
                match verdict {
                    ProposerOutput::Send(to, proposal) => {
                        self.in_flight.push((me, to, Packet::Proposal(proposal)));
                    }
                    ProposerOutput::Decided(voter_set) => {
                        self.check_decided(&voter_set);
                        self.members[at].adopt(now, voter_set.clone());
                        for other in (0..self.members.len()).map(id).filter(|other| *other != me) {
                            let message = Packet::VoterSet(voter_set.clone());
                            self.in_flight.push((me.clone(), other, message));
                        }
                    }
                    ProposerOutput::Answer(_, result) => self.done += usize::from(result.is_ok()),
                }
            }
        }
    }

    /// Checks that no other voter set was decided for the same epoch.
    fn check_decided(&mut self, voter_set: &VoterSet) {
        let known = self.decided.iter().find(|known| known.epoch == voter_set.epoch);
        match known {
            Some(known) => assert_eq!(known, voter_set, "two voter sets for one epoch"),
            None => self.decided.push(voter_set.clone()),
        }
    }

    /// Finds the voter sets that can currently grant leases, and checks that any two of them have
    /// overlapping majorities. A voter can grant leases under its current voter set. After a
    /// restart, the voter could also use any set from the epoch on its disk up to its current
    /// epoch.
    fn check_grants(&self) {
        let live = |voter_set: &&VoterSet| {
            let goes_by = |member: &&Member| {
                let stored = member.disk.record().map_or(1, |record| record.voter_set.epoch);
                let now = member.acceptor.voter_set().epoch;
                let epochs = stored.min(now)..=now;
                voter_set.nodes.contains(&member.me) && epochs.contains(&voter_set.epoch)
            };
            voter_set.nodes.len() < 2 * self.members.iter().filter(goes_by).count()
        };
        let live: Vec<&VoterSet> = self.decided.iter().filter(live).collect();
        for (at, one) in live.iter().enumerate() {
            for other in &live[at + 1..] {
                let disjoint = one.nodes.difference(&other.nodes).count()
                    + other.nodes.difference(&one.nodes).count();
                assert!(disjoint <= 1, "{one} and {other} could both grant leases");
            }
        }
    }

    fn step(&mut self, faults: bool) {
        self.now = self.now + Duration::from_millis(self.random.below(20));
        let at = usize::try_from(self.random.below(self.members.len() as u64)).unwrap();
        match self.random.below(if faults { 1_000 } else { 990 }) {
            0..800 if !self.in_flight.is_empty() => {
                let at = usize::try_from(self.random.below(self.in_flight.len() as u64)).unwrap();
                self.deliver(at);
            }
            990..993 => {
                let now = self.now;
                self.members[at].crash(now);
            }
            993.. if !self.in_flight.is_empty() => {
                let at = usize::try_from(self.random.below(self.in_flight.len() as u64)).unwrap();
                self.in_flight.swap_remove(at);
            }
            _ => self.save(at),
        }
        self.drain();
        self.check_grants();
    }
}

/// Adds and removes random voters while nodes crash and messages are lost. Each epoch must have
/// only one voter set. If two sets can grant leases at the same time, their majorities must
/// overlap.
#[test]
fn one_voter_set_is_decided_per_epoch() {
    let mut changes = 0;
    for seed in 0..120 {
        let mut model = Model::new(seed, 6, 1 + usize::try_from(seed % 4).unwrap());
        for step in 0..4_000 {
            if step % 400 == 0 {
                let (at, voter) = (model.random.below(6), model.random.below(6));
                let (at, voter) = (usize::try_from(at).unwrap(), usize::try_from(voter).unwrap());
                let adds = model.random.below(2) == 0;
                let change = if adds { VoterChange::Add } else { VoterChange::Remove };
                model.ask(at, change(id(voter)));
            }
            model.step(true);
        }
        changes += model.decided.len() - 1;
    }
    assert!(changes > 120, "only {changes} changes were decided");
}

/// Two nodes request different changes at the same time. The voters make both changes, one after
/// the other.
#[test]
fn concurrent_voter_changes_are_both_made() {
    for seed in 0..50 {
        let mut model = Model::new(seed, 5, 3);
        model.ask(0, VoterChange::Add(id(3)));
        model.ask(1, VoterChange::Add(id(4)));
        for _ in 0..6_000 {
            model.step(false);
        }
        assert_eq!(model.done, 2, "seed {seed}");
        let last = model.decided.last().unwrap();
        assert_eq!((last.epoch, last.nodes.len()), (3, 5), "seed {seed}");
        assert_eq!(last.lineage.len(), 2);
    }
}

/// If a proposer fails after some voters have accepted its change, the next proposer completes the
/// change.
#[test]
fn accepted_change_is_completed_by_next_proposer() {
    let mut voters: Vec<Acceptor> =
        (0..3).map(|_| Acceptor::new(first(3), &VoterStore::Empty, PROMISE, Time::ZERO)).collect();
    let now = Time::ZERO + PROMISE;
    let lost = Ballot { round: 1, proposer: MemberKey(0) };
    let nodes = BTreeSet::from([id(0), id(1), id(2), id(3)]);
    let accept = Proposal { epoch: 1, ballot: lost, nodes: Some(nodes.clone()) };
    let stored = voters[2].handle_proposal(now, &id(9), accept).unwrap().unwrap();
    let (_, record) = written(stored);
    assert_eq!(record.accepted, Some(Accepted { ballot: lost, nodes: nodes.clone() }));

    let mut proposer = Proposer::new(Random::new(1));
    proposer.ask(now, 7, VoterChange::Remove(id(0)));
    proposer.handle_timeout(now, MemberKey(1), &first(3));
    let mut decided = None;
    while let Some(verdict) = proposer.outputs.pop_front() {
        match verdict {
            ProposerOutput::Send(to, proposal) => {
                let at = (0..4).position(|number| id(number) == to).unwrap();
                // Node 0 does not answer. Node 3 is a new voter in the proposal, and accepts the
                // proposal.
                let Some(voter) = voters.get_mut(at).filter(|_| at > 0) else {
                    if at == 3 {
                        let (epoch, ballot) = (proposal.epoch, proposal.ballot);
                        let vote = Vote { epoch, ballot, answer: VoteAnswer::Accepted };
                        proposer.handle_vote(now, &to, vote);
                    }
                    continue;
                };
                if let Ok(Some(persist)) = voter.handle_proposal(now, &id(8), proposal) {
                    let (_, vote) = voter.handle_stored(written(persist).0, true).unwrap();
                    proposer.handle_vote(now, &to, vote);
                }
            }
            ProposerOutput::Decided(voter_set) => decided = Some(voter_set),
            ProposerOutput::Answer(..) => panic!("the request is not fulfilled yet"),
        }
        proposer.handle_timeout(now, MemberKey(1), &first(3));
    }
    assert_eq!(decided.unwrap().nodes, nodes);
}

/// A voter without a store makes no promises. A voter with a store sends a promise only after
/// persisting it, and keeps the promise after a restart.
#[test]
fn votes_are_sent_only_after_persisting() {
    let now = Time::ZERO + PROMISE;
    let ballot = Ballot { round: 1, proposer: MemberKey(9) };
    let proposal = Proposal { epoch: 1, ballot, nodes: None };
    let vote = |answer| Vote { epoch: 1, ballot, answer };

    let mut without = Acceptor::new(first(3), &VoterStore::Absent, PROMISE, Time::ZERO);
    let message = without.handle_proposal(now, &id(9), proposal.clone());
    assert_eq!(message, Err(vote(VoteAnswer::NoStore)));

    let mut voter = Acceptor::new(first(3), &VoterStore::Empty, PROMISE, Time::ZERO);
    let early = voter.handle_proposal(Time::from_millis(4_000), &id(9), proposal.clone());
    assert_eq!(early, Err(vote(VoteAnswer::TooEarly { remaining_ms: 1_000 })));
    let persist = voter.handle_proposal(now, &id(9), proposal.clone()).unwrap().unwrap();
    let (number, record) = written(persist);
    assert_eq!(voter.handle_stored(number + 1, true), None);
    let failed = voter.handle_stored(number, false);
    assert_eq!(failed, Some((id(9), vote(VoteAnswer::NotStored))));

    let bytes = record.to_bytes();
    assert_eq!(VoterRecord::from_bytes(&bytes), Ok(record.clone()));
    assert_eq!(VoterRecord::from_bytes(&bytes[1..]), Err(VoterRecordError));
    let mut again = Acceptor::new(first(3), &VoterStore::Holds(record), PROMISE, now);
    let lower = Ballot { round: 0, proposer: MemberKey(9) };
    let late = Proposal { ballot: lower, ..proposal };
    let outbid = again.handle_proposal(now + PROMISE, &id(9), late).unwrap_err();
    assert_eq!(outbid.answer, VoteAnswer::Rejected { ballot });
}

/// If a proposal arrives again while a slow disk is still writing the vote, the voter starts no
/// second write. The voter sends the vote once the write is done.
#[test]
fn repeated_proposal_is_persisted_once() {
    let now = Time::ZERO + PROMISE;
    let ballot = Ballot { round: 1, proposer: MemberKey(9) };
    let vote = |answer| Vote { epoch: 1, ballot, answer };
    let mut voter = Acceptor::new(first(3), &VoterStore::Empty, PROMISE, Time::ZERO);
    for nodes in [None, Some(first(4).nodes)] {
        let answer = match nodes {
            None => VoteAnswer::Promised { accepted: None },
            Some(_) => VoteAnswer::Accepted,
        };
        let proposal = Proposal { epoch: 1, ballot, nodes };
        let persist = voter.handle_proposal(now, &id(9), proposal.clone()).unwrap().unwrap();
        assert_eq!(voter.handle_proposal(now, &id(9), proposal.clone()), Ok(None));
        let message = voter.handle_stored(written(persist).0, true);
        assert_eq!(message, Some((id(9), vote(answer))));

        // If the vote was lost, a repeated proposal makes the voter send it again.
        let again = voter.handle_proposal(now, &id(9), proposal).unwrap().unwrap();
        assert!(voter.handle_stored(written(again).0, true).is_some());
    }
}

/// If a majority of the voters has no persistent store, a request to change the voter set fails at
/// once instead of timing out.
#[test]
fn change_fails_without_a_majority_of_stores() {
    let mut proposer = Proposer::new(Random::new(1));
    proposer.ask(Time::ZERO, 7, VoterChange::Add(id(3)));
    proposer.handle_timeout(Time::ZERO, MemberKey(1), &first(3));
    let ballot = Ballot { round: 1, proposer: MemberKey(1) };
    for voter in 0..2 {
        let vote = Vote { epoch: 1, ballot, answer: VoteAnswer::NoStore };
        proposer.handle_vote(Time::ZERO, &id(voter), vote);
    }
    let answer = proposer.outputs.pop_back().unwrap();
    let nodes = Vec::from([id(0), id(1)]);
    assert_eq!(answer, ProposerOutput::Answer(7, Err(ChangeVotersError::NoStore { nodes })));
    assert_eq!(proposer.next, None);
}

/// A voter set recognises its own earlier versions. This includes a version from the configuration,
/// which lists no predecessors in `lineage`.
#[test]
fn voter_set_recognises_its_ancestors() {
    let one = first(3);
    let two = one.followed_by((0..4).map(id).collect());
    let three = two.followed_by((0..5).map(id).collect());
    assert!(three.follows(&one) && three.follows(&two) && three.follows(&three));
    assert!(!one.follows(&three) && one.is_related(&three));
    let named = VoterSet { lineage: Vec::new(), ..two.clone() };
    assert!(named.is_related(&two) && three.follows(&named) && !named.is_related(&one));
    let other = one.followed_by((0..2).map(id).collect());
    assert!(!other.is_related(&two), "each epoch has one voter set");

    let mut last = two.clone();
    for round in 1..LINEAGE_MAX {
        last = last.followed_by((0..3 + round % 2).map(id).collect());
    }
    assert!(last.follows(&one) && last.is_sound());
    let next = last.followed_by((0..3).map(id).collect());
    assert!(next.follows(&one), "the first ancestor is always kept");
    assert!(next.follows(&last) && next.follows(&two), "a common origin is enough");
    let named = |voter_set: &VoterSet| VoterSet { lineage: Vec::new(), ..voter_set.clone() };
    assert!(next.follows(&named(&last)), "the latest ancestors are kept");
    assert!(!next.follows(&named(&two)));
    assert!(next.is_sound());
}

/// A change that would produce an invalid voter set is refused before any voter is asked.
#[test]
fn invalid_voter_changes_are_refused() {
    let one = first(1);
    assert_eq!(VoterChange::Remove(id(0)).apply(&one), Err(ChangeVotersError::Last));
    let all = first(VOTERS_MAX);
    let error = VoterChange::Add(id(9)).apply(&all).unwrap_err();
    assert_eq!(error, ChangeVotersError::TooMany { max: VOTERS_MAX });
    let two_at_once = BTreeSet::from([id(0), id(1), id(2)]);
    assert!(!one.may_become(&two_at_once));
    assert!(!one.may_become(&BTreeSet::from([id(1)])), "disjoint sets share no majority");
    assert!(one.may_become(&BTreeSet::from([id(0), id(1)])));
}
