//! Tests for changing the voter set. Messages are lost and reordered, and nodes crash and restart
//! from their persisted records.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::*;
use crate::api::Output;
use crate::spec::{Accepted, Ballot, VoterRecord, VoterRecordError, VoterStore};
use crate::testing::network::{Action, Machine, Network, Signal, id};
use crate::types::limits::LINEAGE_MAX;
use crate::types::{Incarnation, MemberId, MemberKey, Random, Time};
use crate::wire::message::{Proposal, Vote, VoteAnswer};

mod paxos;

const MEMBERS: usize = 6;
const PROMISE: Duration = Duration::from_secs(5);

fn first(count: usize) -> VoterSet {
    VoterSet { epoch: 1, nodes: (0..count).map(id).collect(), lineage: Vec::new() }
}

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
    answers: Vec<Action<Self>>,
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
            answers: Vec::new(),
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

    fn save(&mut self) {
        if self.saving.is_empty() {
            return;
        }
        let (number, record) = written(self.saving.remove(0));
        self.disk = VoterStore::Holds(record);
        let vote = self.acceptor.handle_stored(number, true);
        self.answers.extend(vote.map(|(to, vote)| Action::Send(to, Packet::Vote(vote))));
    }
}

impl Machine for Member {
    type Frame = Packet;
    type Report = ProposerOutput;

    fn handle(&mut self, now: Time, signal: Signal<Packet>) {
        let Signal::Frame(from, packet) = signal else { return };
        let ours = self.acceptor.voter_set().clone();
        let mut answer = None;
        match packet {
            Packet::Proposal(proposal) if proposal.epoch != ours.epoch => {
                answer = Some(Packet::VoterSet(ours));
            }
            Packet::Proposal(proposal) => match self.acceptor.handle_proposal(now, &from, proposal)
            {
                Ok(persist) => self.saving.extend(persist),
                Err(vote) => answer = Some(Packet::Vote(vote)),
            },
            Packet::Vote(vote) => self.proposer.handle_vote(now, &from, vote),
            Packet::VoterSet(theirs) => {
                answer = (theirs.epoch < ours.epoch).then_some(Packet::VoterSet(ours));
                self.adopt(now, theirs);
            }
        }
        self.answers.extend(answer.map(|packet| Action::Send(from, packet)));
    }

    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>) {
        actions.append(&mut self.answers);
        self.proposer.handle_timeout(now, self.key(), self.acceptor.voter_set());
        while let Some(output) = self.proposer.poll_output() {
            if let ProposerOutput::Send(to, proposal) = output {
                actions.push(Action::Send(to, Packet::Proposal(proposal)));
                continue;
            } else if let ProposerOutput::Decided(voter_set) = &output {
                self.adopt(now, voter_set.clone());
                let others = (0..MEMBERS).map(id).filter(|other| *other != self.me);
                actions
                    .extend(others.map(|to| Action::Send(to, Packet::VoterSet(voter_set.clone()))));
            }
            actions.push(Action::Report(output));
        }
    }
}

/// A cluster, and all voter sets that were ever decided.
struct Model {
    network: Network<Member>,
    decided: Vec<VoterSet>,
}

impl Model {
    fn new(seed: u64, voters: usize) -> Self {
        let mut network = Network::new(seed);
        let voter_set = first(voters);
        for number in 0..MEMBERS {
            network.add(number, id(number), Member::new(number, &voter_set));
            (0..=number).for_each(|other| network.connect(number, other));
        }
        Self { network, decided: Vec::from([voter_set]) }
    }

    fn below(&mut self, end: usize) -> usize {
        self.network.random.below(end as u64) as usize
    }

    fn ask(&mut self, at: usize, change: VoterChange) {
        let request_id = self.network.random.draw();
        self.network.with(at, |member, now| member.proposer.ask(now, request_id, change));
    }

    fn check_decided(&mut self, voter_set: &VoterSet) {
        match self.decided.iter().find(|known| known.epoch == voter_set.epoch) {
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
            let goes_by = |(_, member): &(usize, &Member)| {
                let stored = member.disk.record().map_or(1, |record| record.voter_set.epoch);
                let now = member.acceptor.voter_set().epoch;
                let epochs = stored.min(now)..=now;
                voter_set.nodes.contains(&member.me) && epochs.contains(&voter_set.epoch)
            };
            voter_set.nodes.len() < 2 * self.network.machines().filter(goes_by).count()
        };
        let live: Vec<&VoterSet> = self.decided.iter().filter(live).collect();
        for (at, one) in live.iter().enumerate() {
            for other in &live[at + 1..] {
                let disjoint = one.nodes.symmetric_difference(&other.nodes).count();
                assert!(disjoint <= 1, "{one} and {other} could both grant leases");
            }
        }
    }

    fn step(&mut self) {
        let pause = Duration::from_millis(self.below(20) as u64);
        self.network.now = self.network.now + pause;
        let at = self.below(MEMBERS);
        let in_flight = self.network.in_flight.len();
        let which = self.below(in_flight.max(1));
        match self.below(1_000) {
            0..800 if 0 < in_flight => self.network.deliver(which),
            990..993 => self.network.with(at, Member::crash),
            993.. if 0 < in_flight => drop(self.network.in_flight.remove(which)),
            _ => self.network[at].save(),
        }
        (0..MEMBERS).for_each(|number| self.network.drain(number));
        for (.., output) in core::mem::take(&mut self.network.log) {
            if let ProposerOutput::Decided(voter_set) = &output {
                self.check_decided(voter_set);
            }
        }
        self.check_grants();
    }
}

/// Adds and removes random voters while nodes crash and messages are lost. Each epoch must have
/// only one voter set. If two sets can grant leases at the same time, their majorities must
/// overlap.
#[test]
fn one_voter_set_is_decided_per_epoch() {
    let mut changes = 0;
    let seeds = ordu_fixtures::cases(120);
    for seed in 0..u64::from(seeds) {
        let mut model = Model::new(seed, 1 + usize::try_from(seed % 4).unwrap());
        for step in 0..4_000 {
            if step % 400 == 0 {
                let at = model.below(MEMBERS);
                let voter = model.below(MEMBERS);
                let adds = model.below(2) == 0;
                let change = if adds { VoterChange::Add } else { VoterChange::Remove };
                model.ask(at, change(id(voter)));
            }
            model.step();
        }
        changes += model.decided.len() - 1;
    }
    assert!(changes > seeds as usize, "only {changes} changes were decided");
}

#[test]
fn accepted_change_is_completed_by_next_proposer() {
    let mut voters =
        [(); 4].map(|()| Acceptor::new(first(3), &VoterStore::Empty, PROMISE, Time::ZERO));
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
    while let Some(verdict) = proposer.poll_output() {
        match verdict {
            // Node 0 does not answer. Node 3 is the new voter of the unfinished change.
            ProposerOutput::Send(to, _) if to == id(0) => continue,
            ProposerOutput::Send(to, proposal) => {
                let voter = &mut voters[(0..4).position(|number| id(number) == to).unwrap()];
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
    assert_eq!(VoterRecord::from_bytes(&bytes[..4]), Err(VoterRecordError::Malformed));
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
    let promised = VoteAnswer::Promised { accepted: None };
    for (nodes, answer) in [(None, promised), (Some(first(4).nodes), VoteAnswer::Accepted)] {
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
    let answer = core::iter::from_fn(|| proposer.poll_output()).last().unwrap();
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
