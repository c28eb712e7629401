//! The lease holder: requests leases from the voters, and tracks when each lease expires.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use crate::crdt::Version;
use crate::spec::Voters;
use crate::types::limits::REFUSALS_MAX;
use crate::types::{ChildId, ChildKey, Map, NodeId, Scope, Set, Time};
use crate::wire::message::{LeaseReply, LeaseRequest, Message, UngrantedClaim};

/// Minimum time between two lease requests. A request for new claims can follow sooner, once a
/// majority of the voters has answered the previous request.
const RETRY_MIN: Duration = Duration::from_millis(100);

/// Maximum number of recent lease requests that this node remembers. It ignores answers to older
/// requests.
const ATTEMPTS_MAX: usize = 32;

/// The leases that this node holds or requests.
///
/// Invariant: `earliest` is no later than the end of any held lease.
#[derive(Clone, Debug)]
pub(crate) struct LeaseHolder {
    voters: Voters,
    /// Id of the last lease request that this node has sent.
    attempt: u64,
    /// The lease requests that voters can still answer, by id. To get a lease, this node needs
    /// grants from a majority of the voters, all in answer to the same request.
    attempts: Map<u64, LeaseAttempt>,
    claims: Map<ChildKey, HolderClaim>,
    /// The time at which the next lease request is due.
    next: Time,
    /// The journal version of the latest claim, if this node has made one since it sent its last
    /// lease request.
    unsent_claim: Option<Version>,
    earliest: Option<Time>,
    outputs: VecDeque<LeaseOutput>,
}

/// A lease request, and the answers of the voters.
#[derive(Clone, Debug)]
struct LeaseAttempt {
    /// The time at which the request was sent. All leases granted for this request start at this
    /// time.
    sent: Time,
    /// The latest version of this node's journal at the time of the request.
    head: Version,
    /// The journal version of the latest claim that no earlier request has covered.
    new_claim: Option<Version>,
    /// Whether a majority of the voters has acknowledged `new_claim`.
    is_claim_stored: bool,
    /// Whether a later delta has overtaken the request, so that a voter's reply is of no use.
    is_overtaken: bool,
    replies: Map<NodeId, VoterReply>,
}

impl LeaseAttempt {
    /// Returns whether a `majority` has the new claim by now, but did not have it when it answered.
    fn came_too_early(&self, majority: usize) -> bool {
        let informed = |version| self.replies.values().filter(move |reply| version <= reply.have);
        self.is_claim_stored
            && self.new_claim.is_some_and(|version| informed(version).count() < majority)
    }
}

#[derive(Clone, Debug, Default)]
struct VoterReply {
    have: Version,
    /// This node's claims for which the voter has refused a lease.
    refused: Map<ChildKey, UngrantedClaim>,
    /// The number of messages that make up the voter's reply. `parts_received` has one bit set for
    /// each message that has arrived.
    parts: u32,
    parts_received: u64,
}

impl LeaseAttempt {
    /// Counts the voters that grant `claim`, and have not abstained since it was made.
    fn count_grants(&self, key: &ChildKey, claim: &HolderClaim) -> usize {
        let grants = |(voter, reply): &(&NodeId, &VoterReply)| {
            reply.is_complete()
                && claim.version <= reply.have
                && !reply.refused.contains_key(key)
                && !claim.restarted.contains(*voter)
        };
        self.replies.iter().filter(grants).count()
    }
}

#[derive(Clone, Debug)]
struct HolderClaim {
    number: u64,
    /// The journal version at which the claim was written. Rewriting the claim with the same
    /// fencing token does not change this field.
    version: Version,
    fencing_token: u64,
    made: Time,
    /// The highest fencing token that voters have reported in refusals of the claim.
    outbid: u64,
    /// The earliest time at which each voter can grant the claim, as reported in that voter's first
    /// refusal.
    grantable_at: Map<NodeId, Time>,
    /// The voters that have abstained since the claim was made, because they had just restarted.
    restarted: Set<NodeId>,
    state: ClaimState,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ClaimState {
    /// The claim still awaits grants from a majority of the voters.
    Pending { give_up_at: Time },
    /// The lease is granted. `until` is its expiry time. `by` is the id of the last request that
    /// obtained or renewed the lease.
    Held { until: Time, by: u64 },
    /// The lease has expired, or this node has stopped requesting it. The journal still contains
    /// the claim.
    Ended,
}

impl HolderClaim {
    fn until(&self) -> Option<Time> {
        match self.state {
            ClaimState::Held { until, .. } => Some(until),
            ClaimState::Pending { .. } | ClaimState::Ended => None,
        }
    }

    fn give_up(&mut self, is_outbid: bool) -> LeaseOutput {
        self.state = ClaimState::Ended;
        let number = self.number;
        let fencing_token = self.outbid;
        LeaseOutput::Ungranted { number, fencing_token, is_outbid }
    }
}

impl VoterReply {
    fn is_complete(&self) -> bool {
        0 < self.parts && self.parts_received.count_ones() == self.parts
    }
}

/// A report or request of a [`LeaseHolder`] to its node. `number` is the local id of a process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum LeaseOutput {
    /// A majority granted a lease. `until` is the expiry time. The process with local id `number`
    /// may now run.
    Granted { number: u64, until: Time },
    /// All leases of this node were renewed, apart from the leases of the processes listed in
    /// `except`. `until` is the new expiry time.
    Renewed { until: Time, except: Vec<u64> },
    /// The process has lost its lease.
    LeaseExpired { number: u64 },
    /// This node has abandoned the claim of the process `number`, because no majority of the voters
    /// granted the lease.
    ///
    /// `fencing_token` is the highest fencing token that voters have reported. The next claim on
    /// the child needs a higher fencing token. `is_outbid` means that voters refused the claim only
    /// because its fencing token was too low. A higher fencing token can then succeed at once.
    Ungranted { number: u64, fencing_token: u64, is_outbid: bool },
    /// Send a lease request to a voter.
    SendRequest { to: NodeId, message: Message },
}

impl LeaseHolder {
    pub(crate) fn new(voters: Voters, now: Time) -> Self {
        Self {
            voters,
            attempt: 0,
            attempts: Map::new(),
            claims: Map::new(),
            next: now,
            unsent_claim: None,
            earliest: None,
            outputs: VecDeque::new(),
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<LeaseOutput> {
        self.outputs.pop_front()
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Switches to the voter set `voters`. Granted leases stay valid until they expire. Answers to
    /// earlier lease requests are ignored.
    pub(crate) fn handle_voters(&mut self, now: Time, voters: Voters) {
        self.voters = voters;
        self.attempts.clear();
        if self.has_active_claims() {
            self.next = now;
        }
    }

    /// Returns the earliest time at which a lease may expire or a request is due.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let asks = self.has_active_claims().then_some(self.next);
        asks.into_iter().chain(self.earliest).min()
    }

    /// Records that this node's journal contains a claim on `key` for process `number`. `version`
    /// is the journal version of the claim.
    ///
    /// Does nothing if this node already has a claim on `key` with the same `fencing_token`.
    pub(crate) fn handle_claimed(
        &mut self,
        now: Time,
        key: ChildKey,
        number: u64,
        version: Version,
        fencing_token: u64,
    ) {
        if self.claims.get(&key).is_some_and(|claim| claim.fencing_token == fencing_token) {
            return;
        }
        let state =
            ClaimState::Pending { give_up_at: now + self.voters.period().saturating_mul(2) };
        let made = now;
        let outbid = 0;
        let grantable_at = Map::new();
        let restarted = Set::new();
        let claim = HolderClaim {
            number,
            version,
            fencing_token,
            made,
            outbid,
            grantable_at,
            restarted,
            state,
        };
        self.claims.insert(key, claim);
        self.unsent_claim = self.unsent_claim.max(Some(version));
    }

    /// Records that this node's journal no longer claims `key`.
    pub(crate) fn handle_withdrawn(&mut self, key: &ChildKey) {
        self.claims.remove(key);
    }

    pub(crate) fn held_until(&self, key: &ChildKey) -> Option<Time> {
        self.claims.get(key)?.until()
    }

    /// Iterates over the claims of the supervisor `scope`, and yields the end of each held lease.
    pub(crate) fn leases_of(&self, scope: Scope) -> impl Iterator<Item = Option<Time>> {
        let key = |byte| (scope, ChildId::from_bytes([byte; 16]));
        self.claims.range(key(0)..=key(u8::MAX)).map(|(_, claim)| claim.until())
    }

    /// Drops all claims and leases. Called when this incarnation has stopped.
    pub(crate) fn abandon(&mut self) {
        *self = Self::new(self.voters.clone(), self.next);
    }

    /// Sends a lease request to the voters if this node has new claims, or if the last request
    /// has overtaken them. `head` is the latest version of this node's journal.
    ///
    /// Call this method after sending the changes of the journal, so that voters receive the claims
    /// before the lease request.
    pub(crate) fn handle_flush(&mut self, now: Time, head: Version) {
        if self.wants_flush(now) {
            self.send_requests(now, head);
        }
    }

    pub(crate) fn wants_flush(&self, now: Time) -> bool {
        let Some(last) = self.attempts.last_value() else { return self.unsent_claim.is_some() };
        let majority = self.voters.majority();
        let is_due = || {
            let answered = last.replies.values().filter(|reply| reply.is_complete()).count();
            majority <= answered || last.is_overtaken || last.sent + RETRY_MIN <= now
        };
        (self.unsent_claim.is_some() || last.came_too_early(majority)) && is_due()
    }

    /// Reports acknowledgements of this node's journal. `is_on_majority` tells whether a majority
    /// of the voters holds the journal up to a version.
    ///
    /// A lease request is a control frame, so it can overtake the delta with its claim. The voters
    /// then grant nothing. Instead of waiting for the retry timer, the next flush repeats such a
    /// request once, now that the claim has arrived.
    pub(crate) fn handle_acks(&mut self, is_on_majority: impl FnOnce(Version) -> bool) {
        if let Some(last) = self.attempts.get_mut(&self.attempt) {
            last.is_claim_stored =
                last.is_claim_stored || last.new_claim.is_some_and(is_on_majority);
        }
    }

    /// Reports the leases that have expired by `now`. The node must call this method before it
    /// handles an input, because leases may have expired while the node was paused.
    pub(crate) fn expire_leases(&mut self, now: Time) {
        if self.earliest.is_none_or(|at| now < at) {
            return;
        }
        for claim in self.claims.values_mut() {
            if claim.until().is_some_and(|until| until <= now) {
                claim.state = ClaimState::Ended;
                let number = claim.number;
                self.outputs.push_back(LeaseOutput::LeaseExpired { number });
            }
        }
        self.earliest = self.claims.values().filter_map(HolderClaim::until).min();
    }

    /// Sends the next lease request if it is due. Abandons each claim that did not get a lease from
    /// a majority of the voters in time. `head` is the latest version of this node's journal.
    pub(crate) fn handle_timeout(&mut self, now: Time, head: Version) {
        self.expire_leases(now);
        if !self.has_active_claims() || now < self.next {
            return;
        }
        for claim in self.claims.values_mut() {
            if matches!(claim.state, ClaimState::Pending { give_up_at } if give_up_at <= now) {
                self.outputs.push_back(claim.give_up(false));
            }
        }
        self.send_requests(now, head);
    }

    fn has_active_claims(&self) -> bool {
        self.claims.values().any(|claim| claim.state != ClaimState::Ended)
    }

    fn send_requests(&mut self, now: Time, head: Version) {
        let lease = self.voters.lease;
        self.attempts.retain(|_, attempt| now < attempt.sent + lease);
        if self.attempts.len() == ATTEMPTS_MAX {
            self.attempts.pop_first();
        }
        self.attempt = self.attempt.wrapping_add(1);
        let new_claim = self.unsent_claim.take();
        let attempt = LeaseAttempt {
            sent: now,
            head,
            new_claim,
            is_claim_stored: false,
            is_overtaken: false,
            replies: Map::new(),
        };
        self.attempts.insert(self.attempt, attempt);
        let waits = |claim: &HolderClaim| matches!(claim.state, ClaimState::Pending { .. });
        let period = self.voters.period();
        let is_waiting = self.claims.values().any(waits);
        self.next = now + if is_waiting { period.min(RETRY_MIN.saturating_mul(2)) } else { period };
        for to in &self.voters.nodes {
            let request = LeaseRequest { epoch: self.voters.epoch, attempt: self.attempt };
            let message = Message::LeaseRequest(request);
            self.outputs.push_back(LeaseOutput::SendRequest { to: to.clone(), message });
        }
    }

    /// Handles a voter's answer to a lease request, or one part of an answer that spans several
    /// messages.
    pub(crate) fn handle_reply(&mut self, now: Time, from: &NodeId, reply: &LeaseReply) {
        self.expire_leases(now);
        let is_sound = self.voters.nodes.contains(from)
            && reply.epoch == self.voters.epoch
            && reply.refused.len() <= REFUSALS_MAX
            && (1..=u64::BITS).contains(&reply.parts)
            && reply.part < reply.parts;
        let asked = self.attempts.get_mut(&reply.attempt);
        let Some(attempt) = asked.filter(|_| is_sound) else { return };
        if attempt.head < reply.have {
            attempt.is_overtaken = true;
            // A write with the same period as the renewals could overtake each of them.
            if reply.attempt == self.attempt {
                self.next = self.next.min(attempt.sent + RETRY_MIN);
            }
            return;
        }
        if attempt.sent + self.voters.lease <= now {
            return;
        }
        let grants = attempt.replies.get_or_default(from.clone());
        let is_other = (grants.have, grants.parts) != (reply.have, reply.parts);
        if grants.is_complete() || 0 < grants.parts_received && is_other {
            return;
        }
        grants.have = reply.have;
        grants.parts = reply.parts;
        grants.parts_received |= 1 << reply.part;
        let rows = reply.refused.iter().map(|refusal| ((refusal.scope, refusal.child), *refusal));
        grants.refused.extend(rows.filter(|(key, _)| self.claims.contains_key(key)));
        let is_complete = grants.is_complete();
        self.postpone_deadlines(now, from, reply);
        if is_complete {
            self.count(reply.attempt);
        }
    }

    /// Postpones the deadline (`give_up_at`) of each pending claim that the voter `from` cannot
    /// grant yet. A deadline moves by at most about one lease duration. A voter cannot grant a
    /// lease yet if it has just started, or has promised the lease to another node. `reply` says
    /// how long to wait.
    ///
    /// If a later reply extends the wait, the other node has renewed the lease. Waiting is then
    /// useless, so the claim gets its original deadline back.
    fn postpone_deadlines(&mut self, now: Time, from: &NodeId, reply: &LeaseReply) {
        let period = self.voters.period();
        let most = self.voters.promise().saturating_add(period.saturating_mul(2));
        let mut soonest = None;
        let mut wait = |claim: &mut HolderClaim, remaining_ms: u64| {
            let ClaimState::Pending { give_up_at } = &mut claim.state else { return };
            let at = now + Duration::from_millis(remaining_ms);
            let first = *claim.grantable_at.get_or_insert_with(from.clone(), || at);
            if first + period < at {
                *give_up_at = (*give_up_at).min(claim.made + period.saturating_mul(2));
            } else {
                *give_up_at = (*give_up_at).max(at + period).min(claim.made + most);
            }
            soonest = Some(soonest.map_or(at, |soonest: Time| soonest.min(at)));
        };
        if reply.abstains_ms > 0 {
            for claim in self.claims.values_mut() {
                if matches!(claim.state, ClaimState::Pending { .. }) {
                    claim.restarted.insert(from.clone());
                }
                wait(claim, reply.abstains_ms);
            }
        }
        for refusal in &reply.refused {
            let key = (refusal.scope, refusal.child);
            let Some(claim) = self.claims.get_mut(&key) else { continue };
            claim.outbid = claim.outbid.max(refusal.fencing_token);
            if refusal.remaining_ms > 0 {
                wait(claim, refusal.remaining_ms);
            }
        }
        if let (Some(at), Some(last)) = (soonest, self.attempts.last_value()) {
            self.next = self.next.min(at.max(last.sent + RETRY_MIN));
        }
    }

    /// Counts the replies to the lease request `number`, once a majority of the voters has
    /// answered. Acquires or renews each lease that a majority has granted. Abandons a pending
    /// claim if so many voters reject its fencing token as too low that no majority can grant the
    /// lease, or if a majority would grant a higher one.
    fn count(&mut self, number: u64) {
        let majority = self.voters.majority();
        let most_lost = self.voters.nodes.len() - majority;
        let Some(attempt) = self.attempts.get(&number) else { return };
        let whole: Vec<&VoterReply> =
            attempt.replies.values().filter(|reply| reply.is_complete()).collect();
        if whole.len() < majority {
            return;
        }
        let until = attempt.sent + self.voters.lease;
        let mut renews = false;
        let mut except = Vec::new();
        for (key, claim) in self.claims.iter_mut() {
            // Other replies are about an earlier claim, with another fencing token.
            let version = claim.version;
            let replies = whole.iter().filter(|reply| version <= reply.have);
            let grants = replies.clone().filter(|reply| !reply.refused.contains_key(key)).count();
            match claim.state {
                ClaimState::Held { by, .. } if number <= by => (),
                ClaimState::Held { until: before, .. } if grants >= majority => {
                    claim.state = ClaimState::Held { until: before.max(until), by: number };
                    renews = true;
                }
                // An expired lease is never renewed, even if the runtime has not stopped the
                // process yet.
                ClaimState::Held { .. } | ClaimState::Ended => except.push(claim.number),
                // A voter that has restarted has forgotten the tokens that it has granted, and this
                // fencing token may be older than those. One from after its abstention is higher.
                ClaimState::Pending { .. }
                    if grants >= majority && attempt.count_grants(key, claim) < majority =>
                {
                    self.outputs.push_back(claim.give_up(true));
                }
                ClaimState::Pending { .. } if grants >= majority => {
                    claim.state = ClaimState::Held { until, by: number };
                    self.earliest = Some(self.earliest.map_or(until, |at| at.min(until)));
                    let number = claim.number;
                    self.outputs.push_back(LeaseOutput::Granted { number, until });
                }
                ClaimState::Pending { .. } => {
                    let is_outbid = |reply: &&&VoterReply| {
                        reply.refused.get(key).is_some_and(|refusal| refusal.remaining_ms == 0)
                    };
                    let outbid = replies.filter(is_outbid).count();
                    // The voters that have not answered may be down, so don't wait for them.
                    if most_lost < outbid || majority <= grants + outbid {
                        self.outputs.push_back(claim.give_up(true));
                    }
                }
            }
        }
        if renews {
            self.outputs.push_back(LeaseOutput::Renewed { until, except });
        }
    }
}
