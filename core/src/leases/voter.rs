//! The voter: records which leases this node has promised to which incarnation.

use alloc::vec::Vec;
use core::time::Duration;

use crate::crdt::Version;
use crate::leases::ClaimSummary;
use crate::spec::Voters;
use crate::types::limits::REFUSALS_MAX;
use crate::types::{ChildKey, Map, MemberId, Set, Time, millis};
use crate::wire::message::{LeaseReply, LeaseRequest, UngrantedClaim};

/// How long a voter remembers the highest fencing token for a child that is no longer claimed. If
/// an ended child is created again within this time, it gets a higher fencing token. The voter
/// never forgets an active child.
const UNCLAIMED_KEY_RETENTION: Duration = Duration::from_secs(10 * 60);

/// The promises that this node has made as a voter. A promise reserves the lease on a key (a child)
/// for one incarnation.
///
/// A promised key can pass to another incarnation only after one of these events:
///
/// * The promise has expired. Every lease request from the lease holder renews the promise.
/// * The holder has deleted its claim on the key from its journal.
///
/// Invariant: [`IncarnationClaims::open`] contains exactly the keys of an incarnation's claims that
/// have no promise.
#[derive(Clone, Debug)]
pub(crate) struct Voter {
    promise: Duration,
    /// The earliest time at which the voter grants leases. By this time, all leases that the voter
    /// granted before it restarted have expired.
    abstains_until: Time,
    incarnations: Map<MemberId, IncarnationClaims>,
    key_states: Map<ChildKey, KeyState>,
    /// The children that no member claims, each with the time at which its last claim was removed.
    idle: Map<ChildKey, Time>,
}

/// The claims of an incarnation, and the time until which this voter reserves leases for that
/// incarnation.
#[derive(Clone, Debug, Default)]
struct IncarnationClaims {
    until: Time,
    open: Set<ChildKey>,
    /// The highest id among the incarnation's lease requests that this voter has answered.
    last_attempt: u64,
    /// Whether the incarnation has stopped, or this node no longer tracks it. If so, this voter
    /// promises no new leases to the incarnation. Earlier promises stay valid until they expire.
    has_stopped: bool,
}

/// The claims on one child, and the incarnation to which this voter has promised the lease.
#[derive(Clone, Debug, Default)]
struct KeyState {
    /// The highest fencing token of any claim to which this voter has promised the lease.
    /// `promised` is the incarnation that made that claim.
    fencing_token: u64,
    promised: Option<MemberId>,
    /// The incarnation to which this voter has promised the lease on the key. The promise expires
    /// at that incarnation's [`IncarnationClaims::until`].
    holder: Option<MemberId>,
    /// Each incarnation's claim on the child. A claim is `None` if this node cannot decode it, for
    /// example because a later version of Ordu wrote it. A claim that cannot be decoded is never
    /// granted.
    claims: Map<MemberId, Option<ClaimSummary>>,
}

impl Voter {
    /// Creates the voter of a node that started at `began`.
    pub(crate) fn new(voters: &Voters, began: Time) -> Self {
        Self {
            promise: voters.promise(),
            abstains_until: began + voters.promise(),
            incarnations: Map::new(),
            key_states: Map::new(),
            idle: Map::new(),
        }
    }

    /// Records a claim on `key`, found in the journal of the incarnation `session`. `claim` is
    /// `None` if it must not be granted: this node cannot decode it, or its child has ended.
    pub(crate) fn handle_claimed(
        &mut self,
        session: &MemberId,
        key: ChildKey,
        claim: Option<ClaimSummary>,
    ) {
        let own = self.incarnations.get_or_default(session.clone());
        if own.has_stopped {
            return;
        }
        let key_state = self.key_states.get_or_default(key);
        self.idle.remove(&key);
        let before = key_state.claims.insert(session.clone(), claim);
        let fencing_token = |claim: Option<ClaimSummary>| claim.map(|claim| claim.fencing_token);
        let is_same = before.is_some_and(|before| fencing_token(before) == fencing_token(claim));
        // Never remove a key from `open` here. Granting it is left to `promise`, which checks and
        // records the fencing token.
        if !is_same {
            own.open.insert(key);
        }
    }

    /// Records that the lease holder `session` has deleted its claim on `key`. The voter then no
    /// longer reserves that lease for `session`. If `session` is marked as stopped, the lease stays
    /// reserved until the promise expires.
    pub(crate) fn handle_released(&mut self, now: Time, session: &MemberId, key: &ChildKey) {
        let own = self.incarnations.get_mut(session).filter(|own| !own.has_stopped);
        let Some(own) = own else { return };
        let Some(key_state) = self.key_states.get_mut(key) else { return };
        own.open.remove(key);
        key_state.claims.remove(session);
        if key_state.holder.as_ref() == Some(session) {
            key_state.holder = None;
        }
        if key_state.claims.is_empty() && key_state.promised.is_none() {
            // The voter has never granted a lease on `key`, so it has no fencing token to remember.
            self.key_states.remove(key);
            self.idle.remove(key);
        } else if key_state.claims.is_empty() {
            self.idle.get_or_insert_with(*key, || now);
        }
    }

    /// Records that the incarnation `session` has stopped, or that this node no longer tracks it.
    /// `keys` lists the children that the incarnation claims. Leases promised to the incarnation
    /// stay reserved until the promises expire. An incarnation that seems stopped may still run
    /// behind a partition.
    pub(crate) fn handle_incarnation_stopped(
        &mut self,
        now: Time,
        session: &MemberId,
        keys: &[ChildKey],
    ) {
        let Some(own) = self.incarnations.get_mut(session) else { return };
        own.has_stopped = true;
        own.open.clear();
        for key in keys {
            let Some(key_state) = self.key_states.get_mut(key) else { continue };
            if key_state.claims.remove(session).is_some() && key_state.claims.is_empty() {
                self.idle.insert(*key, now);
            }
        }
    }

    /// Answers a lease request. The argument `session` is the requesting incarnation. A long answer
    /// is split into several messages. `have` is the version up to which this node has copied the
    /// journal of `session`.
    ///
    /// The running time is proportional to the number of requested leases that this voter has not
    /// granted yet. Renewing the granted leases takes constant time.
    pub(crate) fn handle_request(
        &mut self,
        now: Time,
        session: &MemberId,
        request: LeaseRequest,
        have: Version,
    ) -> Vec<LeaseReply> {
        // A reply grants leases only for claims up to version `have` of the requester's journal. A
        // reply with `have: 0` therefore grants nothing.
        let nothing = LeaseReply {
            session: session.key(),
            epoch: request.epoch,
            attempt: request.attempt,
            part: 0,
            parts: 1,
            have: 0,
            refused: Vec::new(),
            abstains_ms: millis(self.abstains_until.since(now)),
        };
        let own = self.incarnations.get_or_default(session.clone());
        if now < self.abstains_until || own.has_stopped {
            return Vec::from([nothing]);
        }
        own.until = now + self.promise;
        let is_repeated = request.attempt <= own.last_attempt;
        own.last_attempt = own.last_attempt.max(request.attempt);
        let open = own.open.clone().into_iter();
        let refused: Vec<UngrantedClaim> =
            open.filter_map(|key| self.promise(now, session, key)).collect();
        let parts = refused.len().div_ceil(REFUSALS_MAX).max(1);
        if is_repeated && 1 < parts {
            // The holder could combine parts of two replies to a duplicated request. A refusal that
            // has moved from one part to another would then be missing, and count as a grant.
            return Vec::new();
        }
        let Some(parts) = u32::try_from(parts).ok().filter(|parts| *parts <= u64::BITS) else {
            // Grant nothing: a reply has at most 64 messages, and the refused claims do not fit
            // into them.
            return Vec::from([nothing]);
        };
        let mut rows = refused.chunks(REFUSALS_MAX).map(<[UngrantedClaim]>::to_vec);
        let part = |part| {
            let refused = rows.next().unwrap_or_default();
            LeaseReply { part, parts, have, refused, ..nothing.clone() }
        };
        (0..parts).map(part).collect()
    }

    /// Tries to promise the lease on `key` to the incarnation `session`. Returns `None` on success,
    /// and a refusal otherwise.
    fn promise(&mut self, now: Time, session: &MemberId, key: ChildKey) -> Option<UngrantedClaim> {
        let key_state = self.key_states.get_mut(&key).expect("a claimed key has a state");
        let claim = key_state.claims[session];
        let refusal = |key_state: &KeyState, remaining| {
            let (scope, child) = key;
            let fencing_token = key_state.fencing_token;
            Some(UngrantedClaim { scope, child, remaining_ms: millis(remaining), fencing_token })
        };
        let holder = key_state.holder.clone().filter(|holder| holder != session);
        // An unexpired promise beats any fencing token, because its holder may still run the child.
        // This check is what keeps two leases from overlapping.
        if let Some(holder) = &holder {
            let until = self.incarnations.get(holder).map_or(Time::ZERO, |other| other.until);
            if now < until {
                return refusal(key_state, until.since(now));
            }
        }
        // A claim that this release cannot decode has no fencing token to compare.
        let Some(ClaimSummary { fencing_token, has_run, .. }) = claim else {
            return refusal(key_state, Duration::ZERO);
        };
        // Two incarnations must not share a fencing token.
        let is_other = key_state.promised.as_ref() != Some(session);
        let is_outbid = fencing_token < key_state.fencing_token
            || fencing_token == key_state.fencing_token && is_other;
        // If the process of `session` is running, it already holds the lease. Accept its claim even
        // if a competing claim has a higher fencing token. Leases never overlap, so a majority of
        // the voters cannot have granted the competing claim.
        if is_outbid && !has_run {
            return refusal(key_state, Duration::ZERO);
        }
        // A running claim can be accepted with a lower fencing token, which must not lower the
        // highest one.
        if key_state.fencing_token <= fencing_token {
            key_state.fencing_token = fencing_token;
            key_state.promised = Some(session.clone());
        }
        key_state.holder = Some(session.clone());
        // The former holder still claims the key. Reopen its claim, or its next request would renew
        // the lease without these checks.
        if let Some(before) = holder
            && let Some(other) = self.incarnations.get_mut(&before)
            && key_state.claims.contains_key(&before)
        {
            other.open.insert(key);
        }
        let own = self.incarnations.get_mut(session).expect("the request has created the entry");
        own.open.remove(&key);
        None
    }

    /// Forgets stopped incarnations and ended children once this voter's promises for them have
    /// expired. The node calls this once per heartbeat interval.
    pub(crate) fn clean_up(&mut self, now: Time, is_active: impl Fn(&ChildKey) -> bool) {
        self.incarnations.retain(|_, own| now < own.until || !own.has_stopped);
        self.idle.retain(|key, since| {
            let holder = self.key_states[key].holder.as_ref();
            let is_promised = holder.is_some_and(|holder| self.incarnations.contains_key(holder));
            let stays =
                is_promised || now.since(*since) < UNCLAIMED_KEY_RETENTION || is_active(key);
            if !stays {
                self.key_states.remove(key);
            }
            stays
        });
    }

    /// Returns the children that `session` claims, and whose leases it has not been promised.
    pub(crate) fn ungranted_claims(&self, session: &MemberId) -> Vec<ChildKey> {
        self.incarnations.get(session).into_iter().flat_map(|own| &own.open).copied().collect()
    }

    pub(crate) fn has_claim_of(&self, member_id: &MemberId) -> bool {
        self.key_states.values().any(|key_state| key_state.claims.contains_key(member_id))
    }

    /// Returns the remaining time of the startup period in which the voter grants no leases.
    pub(crate) fn abstains_for(&self, now: Time) -> Duration {
        self.abstains_until.since(now)
    }

    pub(crate) fn audit(&self) -> Result<(), &'static str> {
        for (session, own) in &self.incarnations {
            let is_claimed = |key: &ChildKey| {
                let key_state = self.key_states.get(key);
                key_state.is_some_and(|key_state| key_state.claims.contains_key(session))
            };
            if !own.open.iter().all(is_claimed) {
                return Err("an open key is not claimed");
            }
        }
        for (key, key_state) in &self.key_states {
            for session in key_state.claims.keys() {
                let own = self.incarnations.get(session);
                let is_open = own.is_some_and(|own| own.open.contains(key));
                if !is_open && key_state.holder.as_ref() != Some(session) {
                    return Err("a claim is neither promised nor open");
                }
            }
            if key_state.claims.is_empty() != self.idle.contains_key(key) {
                return Err("the idle keys are not the keys without a claim");
            }
        }
        Ok(())
    }
}
