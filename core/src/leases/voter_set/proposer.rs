//! The proposer, which carries out the changes of the voter set that are requested on this node.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::ChangeVotersError;
use crate::spec::{Accepted, Ballot, EPOCHS_MAX, VoterChange, VoterSet};
use crate::types::{Backoff, Map, MemberKey, NodeId, Random, Time};
use crate::wire::message::{Proposal, Vote, VoteAnswer};

/// The interval at which a proposal is resent to voters that have not answered.
const PERIOD: Duration = Duration::from_millis(500);

/// The time limit for one attempt to complete another node's unfinished change of the voter set.
const COMPLETION_ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// The backoff after a rejected attempt, which gives a competing proposer time to finish.
const BACKOFF: Backoff = Backoff { min: PERIOD, max: Duration::from_secs(16) };

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ProposerOutput {
    Send(NodeId, Proposal),
    /// The voters have decided this voter set.
    Decided(VoterSet),
    /// Answer the request with this id.
    Answer(u64, Result<VoterSet, ChangeVotersError>),
}

/// Carries out the requested changes of the voter set, one after the other.
///
/// Invariant: if there are requests, `attempt` or `next` is set.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    random: Random,
    requests: VecDeque<(u64, VoterChange)>,
    attempt: Option<Attempt>,
    /// The time at which to resend the current proposal, or to start the next attempt.
    pub(crate) next: Option<Time>,
    /// The highest known ballot round.
    round: u64,
    /// How many attempts to change the voter set failed in a row because a voter had seen a higher
    /// ballot.
    rejections: u32,
    /// The voters that cannot persist their votes because they have no store.
    without_store: BTreeSet<NodeId>,
    /// A proposed voter set that this node has accepted, but that is still undecided. This node
    /// must propose the set again to get it decided.
    unfinished: Option<BTreeSet<NodeId>>,
    /// The time by which all leases of the previous voter set have expired, as reported by voters.
    lease_expiry: Option<Time>,
    outputs: VecDeque<ProposerOutput>,
}

/// An attempt to change the voters, in the two phases of Paxos.
///
/// In the first phase, voters promise to ignore lower ballots, and report the proposals that they
/// accepted before. In the second phase, voters accept the proposed voter set.
#[derive(Clone, Debug)]
struct Attempt {
    ballot: Ballot,
    /// The voter set to change.
    before: VoterSet,
    /// The proposed voters. If the first phase finds a proposal that was accepted earlier, the
    /// attempt continues with the voters of that proposal.
    nodes: BTreeSet<NodeId>,
    /// Whether the attempt is in the second phase of Paxos, the accept phase.
    is_accepting: bool,
    /// The nodes that have agreed in the current phase. In the first phase, the map value is the
    /// proposal that the node accepted earlier, if any.
    answers: Map<NodeId, Option<Accepted>>,
    began: Time,
}

impl Proposer {
    pub(crate) fn new(random: Random) -> Self {
        Self {
            random,
            requests: VecDeque::new(),
            attempt: None,
            next: None,
            round: 0,
            rejections: 0,
            without_store: BTreeSet::new(),
            unfinished: None,
            lease_expiry: None,
            outputs: VecDeque::new(),
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<ProposerOutput> {
        self.outputs.pop_front()
    }

    pub(crate) fn ask(&mut self, now: Time, request_id: u64, change: VoterChange) {
        self.requests.push_back((request_id, change));
        if self.attempt.is_none() && self.next.is_none() {
            self.next = Some(now);
        }
    }

    /// Schedules an attempt to finish a change of the voter set. This node has accepted the change,
    /// but its proposer has not finished it. `nodes` contains the proposed voters. Does nothing if
    /// this node has a proposal queued or running. Paxos phase 1 of that proposal discovers the
    /// unfinished change anyway.
    pub(crate) fn finish(&mut self, now: Time, nodes: BTreeSet<NodeId>) {
        if self.attempt.is_none() && self.requests.is_empty() {
            self.unfinished = Some(nodes);
            // Every node that has accepted this unfinished change of the voter set tries to
            // complete it. The random delay avoids competing ballots.
            self.next = Some(now + self.random.jittered(PERIOD.saturating_mul(4)));
        }
    }

    /// Drops a request at its deadline, and returns an error that explains the timeout. The
    /// requested change of the voter set may still take effect later.
    pub(crate) fn cancel(
        &mut self,
        now: Time,
        request_id: u64,
        voter_set: &VoterSet,
    ) -> ChangeVotersError {
        let is_first = self.requests.front().is_some_and(|(first, _)| *first == request_id);
        self.requests.retain(|(other, _)| *other != request_id);
        let all = || voter_set.nodes.iter().cloned().collect();
        let error = ChangeVotersError::TimedOut {
            silent: self.attempt.as_ref().map_or_else(all, Attempt::missing),
            leases_expire_in: self.lease_expiry.filter(|at| now < *at).map(|at| at.since(now)),
        };
        if is_first {
            self.begin_again(now);
        }
        error
    }

    /// Handles this node's switch to a new voter set. Reports success for each queued change
    /// request that the new set already fulfills.
    pub(crate) fn handle_voter_set(&mut self, now: Time, voter_set: &VoterSet) {
        self.unfinished = None;
        if self.attempt.as_ref().is_some_and(|own| own.before.epoch < voter_set.epoch) {
            self.attempt = None;
            self.rejections = 0;
            self.lease_expiry = None;
        }
        let is_done = |(_, change): &(u64, VoterChange)| {
            change.apply(voter_set).is_ok_and(|nodes| nodes == voter_set.nodes)
        };
        let (done, left): (Vec<_>, Vec<_>) = self.requests.drain(..).partition(is_done);
        self.requests = left.into();
        for (request_id, _) in done {
            self.outputs.push_back(ProposerOutput::Answer(request_id, Ok(voter_set.clone())));
        }
        if self.attempt.is_none() {
            self.begin_again(now);
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Time, me: MemberKey, voter_set: &VoterSet) {
        if self.next.is_none_or(|at| now < at) {
            return;
        }
        self.next = None;
        if self.attempt.is_none() {
            self.begin(now, me, voter_set);
        }
        let is_unasked = self.requests.is_empty();
        self.attempt.take_if(|attempt| is_unasked && attempt.began + COMPLETION_ATTEMPT_MAX <= now);
        if let Some(attempt) = &self.attempt {
            let proposal = attempt.proposal();
            let sends = attempt.missing().into_iter();
            self.outputs.extend(sends.map(|to| ProposerOutput::Send(to, proposal.clone())));
            self.next = Some(now + PERIOD);
        }
    }

    /// Starts an attempt for the first queued change of the voter set. If the queue is empty and
    /// another node has left a change unfinished, proposes that change.
    fn begin(&mut self, now: Time, me: MemberKey, before: &VoterSet) {
        let mut wanted = self.unfinished.take();
        while let Some((request_id, change)) = self.requests.front() {
            let answer = match change.apply(before) {
                Ok(nodes) if nodes != before.nodes => {
                    wanted = Some(nodes);
                    break;
                }
                Ok(_) => Ok(before.clone()),
                Err(error) => Err(error),
            };
            self.outputs.push_back(ProposerOutput::Answer(*request_id, answer));
            self.requests.pop_front();
        }
        let Some(nodes) = wanted else { return };
        self.round = self.round.saturating_add(1);
        let ballot = Ballot { round: self.round, proposer: me };
        let before = before.clone();
        let answers = Map::new();
        self.attempt =
            Some(Attempt { ballot, before, nodes, is_accepting: false, answers, began: now });
        self.without_store.clear();
    }

    pub(crate) fn handle_vote(&mut self, now: Time, from: &NodeId, vote: Vote) {
        let Some(attempt) = &mut self.attempt else { return };
        let is_asked = attempt.before.nodes.contains(from) || attempt.nodes.contains(from);
        if !is_asked || (vote.epoch, vote.ballot) != (attempt.before.epoch, attempt.ballot) {
            return;
        }
        match vote.answer {
            VoteAnswer::Promised { accepted } if !attempt.is_accepting => {
                let mut nodes = accepted.iter().map(|accepted| &accepted.nodes);
                if nodes.all(|nodes| attempt.before.may_become(nodes)) {
                    attempt.answers.insert(from.clone(), accepted);
                    self.advance(now);
                }
            }
            VoteAnswer::Accepted if attempt.is_accepting => {
                attempt.answers.insert(from.clone(), None);
                self.advance(now);
            }
            VoteAnswer::Promised { .. } | VoteAnswer::Accepted => (),
            VoteAnswer::Rejected { ballot } => {
                self.round = self.round.max(ballot.round.min(EPOCHS_MAX));
                self.attempt = None;
                self.rejections = self.rejections.saturating_add(1);
                self.next = Some(now + BACKOFF.delay(self.rejections, &mut self.random));
            }
            VoteAnswer::TooEarly { remaining_ms } => {
                let at = now + Duration::from_millis(remaining_ms);
                self.lease_expiry = self.lease_expiry.max(Some(at));
            }
            VoteAnswer::NoStore => {
                self.without_store.insert(from.clone());
                self.give_up_without_stores(now);
            }
            VoteAnswer::NotStored => (),
        }
    }

    /// Completes the current Paxos phase if a majority of the old voters and a majority of the new
    /// voters have agreed.
    ///
    /// Even the first phase (prepare) needs a majority of the new voters, as proof that they are
    /// reachable. An accepted proposal cannot be withdrawn. If its new voters were unreachable, the
    /// proposal could never be decided, and would block all other changes of the voter set.
    fn advance(&mut self, now: Time) {
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.is_answered()) else {
            return;
        };
        if attempt.is_accepting {
            let after = attempt.before.followed_by(attempt.nodes.clone());
            self.attempt = None;
            self.next = None;
            return self.outputs.push_back(ProposerOutput::Decided(after));
        }
        // If voters of the old set have accepted earlier proposals, continue with the proposal that
        // has the highest ballot. Ignore the answers of voters that are only in the new set.
        let voters =
            attempt.answers.iter().filter(|(node, _)| attempt.before.nodes.contains(*node));
        let accepted = voters.filter_map(|(_, accepted)| accepted.as_ref());
        if let Some(last) = accepted.max_by_key(|accepted| accepted.ballot) {
            attempt.nodes.clone_from(&last.nodes);
        }
        attempt.is_accepting = true;
        attempt.answers.clear();
        self.next = Some(now);
    }

    /// Refuses the first queued change of the voter set if too few voters have persistent storage.
    /// A majority of the old voters and a majority of the new voters must be able to persist their
    /// votes.
    fn give_up_without_stores(&mut self, now: Time) {
        let Some(attempt) = &self.attempt else { return };
        let is_impossible = [&attempt.before.nodes, &attempt.nodes].iter().any(|nodes| {
            let with = nodes.difference(&self.without_store).count();
            with <= nodes.len() / 2
        });
        if is_impossible {
            let nodes = self.without_store.iter().cloned().collect();
            if let Some((request_id, _)) = self.requests.pop_front() {
                let error = ChangeVotersError::NoStore { nodes };
                self.outputs.push_back(ProposerOutput::Answer(request_id, Err(error)));
            }
            self.begin_again(now);
        }
    }

    /// Abandons the current attempt to change the voter set. Schedules a new attempt at once if
    /// requests are pending.
    pub(crate) fn begin_again(&mut self, now: Time) {
        self.attempt = None;
        self.next = (!self.requests.is_empty()).then_some(now);
    }
}

impl Attempt {
    fn proposal(&self) -> Proposal {
        let nodes = self.is_accepting.then(|| self.nodes.clone());
        Proposal { epoch: self.before.epoch, ballot: self.ballot, nodes }
    }

    /// Returns the old and new voters that have not yet agreed in the current phase.
    fn missing(&self) -> Vec<NodeId> {
        let nodes = self.before.nodes.union(&self.nodes);
        nodes.filter(|node| !self.answers.contains_key(*node)).cloned().collect()
    }

    /// Returns whether a majority of the current voters and a majority of the new ones have
    /// answered.
    fn is_answered(&self) -> bool {
        [&self.before.nodes, &self.nodes].iter().all(|nodes| {
            let answered = nodes.iter().filter(|node| self.answers.contains_key(*node)).count();
            nodes.len() / 2 < answered
        })
    }
}
