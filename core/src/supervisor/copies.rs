//! Keeps copies of the states of children, so that a state survives one crash at a time.
//!
//! ```text
//!   owner                                     holder
//!     │ the process saves its state             │
//!     │──── offer ─────────────────────────────▶│ keeps the copy if it is the newest
//!     │◀─── held ───────────────────────────────│ after the write to its store, if any
//!     │ answers the process                     │
//! ```
//!
//! The *owner* is the node that runs the child. The *holders* are the nodes that keep a copy: the
//! owner, and the first worker nodes after the child's position on the hash ring. This module
//! implements the holder's side, and the module `saves` implements the owner's side. The module
//! `recovery` finds the newest copy before a child starts.
//!
//! A holder deletes a copy when the child has ended, or when the owner reports that the copy is no
//! longer needed. The owner sends this report to a former holder only after the current holders
//! have their copies. While no node runs the child, each holder sends its copy to the worker nodes
//! that the hash ring now selects. The new copies replace any lost ones.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::StoredValue;
use crate::effect::Effect;
use crate::supervisor::child::Child;
use crate::supervisor::transfers::Transfers;
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::{STATE_BYTES_MAX, UNKNOWN_COPIES_BYTES_MAX};
use crate::types::{Blob, ChildKey, Map, MemberId, Set, Time};
use crate::wire::entry::Entry as _;
use crate::wire::message::{
    CopyHeader, CopyId, CopyList, CopyOffer, CopyQuery, CopyVersion, Message, StateChunk,
};

/// At each heartbeat, a node checks whether it can delete its copies of children's states. This is
/// the maximum number of copies in one check.
const SWEEP_MAX: usize = 1_024;

/// To replace lost copies, a node offers saved child states to other nodes. This is the limit for
/// these offers, in bytes per heartbeat.
const REPAIR_BYTES_MAX: usize = 2 << 20;

/// The maximum size of a child's state that is sent inside a `CopyOffer` message. The receiver
/// fetches larger states in chunks.
const INLINE_BYTES_MAX: usize = 8 << 10;

/// How long a node keeps a copy of a child's saved state while it lacks the child's specification.
/// The specification can arrive later than the copy.
const UNKNOWN_CHILD_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The assumed overhead of one copy of a child's saved state, in bytes. The overhead counts towards
/// [`UNKNOWN_COPIES_BYTES_MAX`].
const COPY_OVERHEAD_BYTES: usize = 1 << 10;

/// The bit that is set in the number of a saved copy, but never in the number of a process. A
/// request for a child's state contains the number of either a saved copy or the child's previous
/// process.
const COPY_NUMBER_BIT: u64 = 1 << 63;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StateCopy {
    pub(super) header: CopyHeader,
    pub(super) state: Blob,
}

impl StateCopy {
    /// Returns the message that offers this copy to a member. The message includes the state if the
    /// state is small or the receiver is this node (`is_local`).
    pub(super) fn offer(&self, (scope, child): ChildKey, is_local: bool) -> Message {
        let state = (is_local || self.state.len() <= INLINE_BYTES_MAX).then(|| self.state.clone());
        Message::CopyOffer(CopyOffer { scope, child, header: self.header, state })
    }
}

/// The copies of child states that this node keeps, at most one for each child.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct HeldCopies {
    /// For each child, the copy of its state and the arrival time of that copy.
    held: Map<ChildKey, (StateCopy, Time)>,
    /// While a child is unclaimed, this node sends its copy of the child's state to other members.
    /// This map lists the members that have confirmed receipt.
    repaired: Map<ChildKey, Set<MemberId>>,
    /// The headers of the state copies that other members have offered and that this node is
    /// fetching in chunks.
    offered: Map<ChildKey, CopyHeader>,
    transfers: Transfers,
    /// The sizes of the state copies that arrived before their child's specification.
    /// `unknown_bytes` is the sum of these sizes.
    unknown: Map<ChildKey, usize>,
    unknown_bytes: usize,
    /// The key at which the periodic scan for obsolete copies continues.
    cursor: Option<ChildKey>,
    last_number: u64,
}

impl HeldCopies {
    /// Returns a new number that identifies a copy of a child's state. Each call returns a higher
    /// number.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.wrapping_add(1);
        self.last_number | COPY_NUMBER_BIT
    }

    pub(super) fn get(&self, key: &ChildKey) -> Option<&StateCopy> {
        self.held.get(key).map(|(copy, _)| copy)
    }

    /// Reserves `bytes` for a saved state of the child `key`, while the child's specification has
    /// not yet arrived. Returns `false` if there is no room.
    fn reserve(&mut self, key: ChildKey, bytes: usize) -> bool {
        let before = self.unknown.get(&key).copied().unwrap_or(0);
        let size = before.max(bytes + COPY_OVERHEAD_BYTES);
        let total = self.unknown_bytes - before + size;
        if UNKNOWN_COPIES_BYTES_MAX < total {
            return false;
        }
        self.unknown.insert(key, size);
        self.unknown_bytes = total;
        true
    }

    fn insert(&mut self, now: Time, key: ChildKey, header: CopyHeader, state: Blob) {
        let header = CopyHeader { number: self.next_number(), ..header };
        self.held.insert(key, (StateCopy { header, state }, now));
        self.repaired.remove(&key);
    }

    /// Records that the member `from` now has the copy `id` of a child's state. This node had sent
    /// the copy to `from` to restore the required number of copies.
    pub(super) fn handle_repaired(&mut self, from: &MemberId, id: CopyId) {
        let key = (id.scope, id.child);
        if self.get(&key).is_some_and(|own| own.header.version <= id.version)
            && let Some(members) = self.repaired.get_mut(&key)
        {
            members.insert(from.clone());
        }
    }

    pub(super) fn remove(&mut self, key: ChildKey, effects: &mut VecDeque<Effect>) {
        self.repaired.remove(&key);
        if self.held.remove(&key).is_some() {
            effects.push_back(Effect::StoreCopy { key, value: None });
        }
    }

    #[cfg(feature = "flight")]
    pub(super) fn visit_payloads(&mut self, mut visit: impl FnMut(&mut Blob)) {
        self.held.values_mut().for_each(|(copy, _)| visit(&mut copy.state));
        self.transfers.visit_payloads(visit);
    }
}

impl Child {
    /// Returns whether no process may start from `copy`: its life has ended, or only other lives
    /// are active.
    pub(super) fn rejects(&self, copy: &CopyHeader) -> bool {
        self.lives.end_of(copy.life).is_some()
            || self.settings().is_some() && !self.lives.is_active(copy.life)
    }
}

/// Returns `true` if this node knows no active life of the child.
fn is_unknown(child: Option<&Child>) -> bool {
    child.and_then(Child::settings).is_none()
}

fn held_message((scope, child): ChildKey, version: CopyVersion) -> Message {
    Message::CopyHeld(CopyId { scope, child, version })
}

impl Supervisor {
    /// Iterates over the children for which this node keeps a copy of the saved state.
    pub(crate) fn held_copies(&self) -> impl Iterator<Item = ChildKey> {
        self.copies.held.keys().copied()
    }

    /// Adds a copy of a child's state that was read from the store. Ignores an invalid record.
    pub(crate) fn load_copy(&mut self, now: Time, key: ChildKey, value: StoredValue) {
        let header = CopyHeader::decode(&value.entry);
        if let Some(header) = header.filter(|header| header.bytes == value.state.len() as u64) {
            self.copies.insert(now, key, header, value.state);
        }
    }

    /// Returns this node's copy of the state of the child `key`, or `None` if the copy is missing
    /// or obsolete.
    pub(super) fn usable_copy(&self, key: &ChildKey) -> Option<&StateCopy> {
        let copy = self.copies.get(key)?;
        self.child(key).is_none_or(|child| !child.rejects(&copy.header)).then_some(copy)
    }

    /// Returns whether this node cannot keep a copy now. Without a specification, it cannot tell
    /// which of two lives is active. The sender repeats its offer.
    fn refuses_copy(&self, key: &ChildKey, header: &CopyHeader) -> bool {
        let child = self.child(key);
        let has_other = || self.usable_copy(key).is_some_and(|own| own.header.life != header.life);
        child.is_some_and(|child| child.rejects(header)) || is_unknown(child) && has_other()
    }

    /// Keeps `copy`, a backup of the state of the child `key`, unless this node has the same or a
    /// newer copy. Returns the version of the copy that this node has afterwards. Discards `copy`
    /// and returns `None` if this node refuses it.
    pub(super) fn hold(
        &mut self,
        now: Time,
        key: ChildKey,
        copy: StateCopy,
    ) -> Option<CopyVersion> {
        let StateCopy { header, state } = copy;
        if self.refuses_copy(&key, &header) {
            return None;
        }
        let known = self.usable_copy(&key).map(|known| known.header.version);
        if Some(header.version) <= known {
            return known;
        }
        let value = StoredValue { entry: header.encode(), state: state.clone() };
        self.effects.push_back(Effect::StoreCopy { key, value: Some(value) });
        self.copies.insert(now, key, header, state);
        Some(header.version)
    }

    fn hold_and_confirm(&mut self, now: Time, from: &MemberId, key: ChildKey, copy: StateCopy) {
        if let Some(version) = self.hold(now, key, copy) {
            let (to, message) = (from.clone(), held_message(key, version));
            self.effects.push_back(Effect::SendWhenStored { to, message });
        }
    }

    pub(crate) fn handle_copy_offer(&mut self, now: Time, from: &MemberId, offer: CopyOffer) {
        let CopyOffer { scope, child, header, state } = offer;
        let key = (scope, child);
        let Some(bytes) = usize::try_from(header.bytes).ok().filter(|len| *len <= STATE_BYTES_MAX)
        else {
            return;
        };
        if self.refuses_copy(&key, &header) {
            return;
        }
        let known = self.usable_copy(&key).filter(|known| header.version <= known.header.version);
        let known = known.cloned();
        // This node may not know the child's specification yet. Limit the memory for the states of
        // such children, and ignore an offer that exceeds the limit. The sender repeats the offer,
        // and the child's specification has usually arrived by then.
        if known.is_none() && is_unknown(self.child(&key)) && !self.copies.reserve(key, bytes) {
            return;
        }
        let inline = state.filter(|state| state.len() == bytes);
        if let Some(copy) = known.or(inline.map(|state| StateCopy { header, state })) {
            self.hold_and_confirm(now, from, key, copy);
        } else if self.copies.offered.get(&key).is_none_or(|other| other.version < header.version) {
            self.copies.offered.insert(key, header);
            let source = (from.clone(), header.number);
            self.copies.transfers.begin(now, key, source, bytes, &mut self.effects);
        }
    }

    /// Handles a chunk of a child's saved state that a peer has asked this node to store.
    pub(super) fn handle_offered_chunk(&mut self, now: Time, from: &MemberId, chunk: StateChunk) {
        let key = (chunk.id.scope, chunk.id.child);
        let fetched = self.copies.transfers.handle_chunk(now, from, chunk, &mut self.effects);
        if let Some((_, state)) = fetched
            && let Some(header) = self.copies.offered.remove(&key)
        {
            self.hold_and_confirm(now, from, key, StateCopy { header, state });
        }
    }

    pub(crate) fn handle_copy_release(&mut self, context: &Context<'_>, id: CopyId) {
        let key = (id.scope, id.child);
        let is_released = self.copies.get(&key).is_some_and(|of| of.header.version == id.version);
        // The request to delete the copy can arrive late. By then, the hash ring may have assigned
        // the copy to this node again, so check that the copy is still unneeded.
        if is_released
            && self.process_of(&key).is_none()
            && self.surplus_for(context, key).is_some()
        {
            self.copies.remove(key, &mut self.effects);
        }
    }

    pub(crate) fn handle_copy_query(&mut self, from: &MemberId, query: CopyQuery) {
        let header = |key: &ChildKey| self.usable_copy(key).map(|copy| copy.header);
        let copies = query.children.iter().take(Self::QUERY_MAX).map(|key| (*key, header(key)));
        let message = Message::CopyList(CopyList { id: query.id, copies: copies.collect() });
        self.effects.push_back(Effect::SendToIncarnation { to: from.clone(), message });
    }

    /// Maintains this node's copies of child states. Repeats unanswered requests for chunks of a
    /// copy, and deletes copies that are no longer needed. Offers the states of unclaimed children
    /// to other members, in case too few copies remain. Runs at every heartbeat.
    pub(super) fn check_held_copies(&mut self, context: &Context<'_>) {
        let (now, config) = (context.now, context.config);
        let stalled = self.copies.transfers.stalled(now, config.failure_timeout);
        for key in stalled.map(|(key, ..)| key).collect::<Vec<ChildKey>>() {
            self.copies.offered.remove(&key);
            self.copies.transfers.remove(&key, &mut self.effects);
        }
        self.copies.transfers.retry(now, config.heartbeat_interval / 2, &mut self.effects);
        let HeldCopies { held, offered, unknown, unknown_bytes, .. } = &mut self.copies;
        unknown.retain(|key, _| {
            let is_kept = held.contains_key(key) || offered.contains_key(key);
            is_kept && is_unknown(self.children.child(key))
        });
        *unknown_bytes = unknown.values().sum();

        let Some(first) = self.copies.cursor.or(self.held_copies().next()) else { return };
        let rest = self.copies.held.range(first..).map(|(key, _)| *key);
        let mut keys: Vec<ChildKey> = rest.take(SWEEP_MAX + 1).collect();
        self.copies.cursor = if SWEEP_MAX < keys.len() { keys.pop() } else { None };
        let mut budget = REPAIR_BYTES_MAX;
        for key in keys {
            self.check_held_copy(context, key);
            if 0 < budget {
                budget = budget.saturating_sub(self.repair_copy(context, key));
            }
        }
    }

    /// Offers this node's copy of child `key`'s state to other workers. The receivers are the next
    /// workers after the child's position on the hash ring. Offers nothing if a member claims the
    /// child. Returns the total number of bytes in the offered states.
    fn repair_copy(&mut self, context: &Context<'_>, key: ChildKey) -> usize {
        let child = self.children.child(&key).filter(|child| !child.is_claimed());
        let copies = child.and_then(Child::settings).and_then(|spec| spec.copies);
        let (Some(child), Some(copies), Some((copy, _))) =
            (child, copies, self.copies.held.get(&key))
        else {
            self.copies.repaired.remove(&key);
            return 0;
        };
        let workers = context.candidate_set.workers(&child.placement_key(key.1));
        let others = workers.filter(|node| *node != context.me.node());
        let connected = others.filter(|node| context.membership.is_open(node));
        let holders = connected.filter_map(|node| context.membership.current(node));
        let confirmed = self.copies.repaired.get_or_default(key);
        confirmed.retain(|member_id| context.visible.contains(member_id));
        let mut bytes = 0_usize;
        for to in holders.take(copies.members.into()).filter(|to| !confirmed.contains(to)) {
            let (to, message) = (to.clone(), copy.offer(key, false));
            self.effects.push_back(Effect::SendToIncarnation { to, message });
            bytes = bytes.saturating_add(copy.state.len());
        }
        bytes
    }

    /// Checks whether this node still needs its copy of the saved state of the child `key`. Deletes
    /// the copy if its life has ended. Also deletes the copy if the specification of that life is
    /// still missing after `UNKNOWN_CHILD_TIMEOUT`. If the hash ring no longer assigns a copy to
    /// this node, reports the surplus copy to the child's node.
    fn check_held_copy(&mut self, context: &Context<'_>, key: ChildKey) {
        let (copy, arrived) = &self.copies.held[&key];
        let child = self.children.child(&key);
        let Some(child) = child.filter(|child| child.lives.is_known(copy.header.life)) else {
            if UNKNOWN_CHILD_TIMEOUT <= context.now.since(*arrived) && context.is_ready {
                self.copies.remove(key, &mut self.effects);
            }
            return;
        };
        if child.rejects(&copy.header) {
            return self.copies.remove(key, &mut self.effects);
        }
        if let Some(to) = self.surplus_for(context, key) {
            let message = held_message(key, copy.header.version);
            self.effects.push_back(Effect::SendWhenStored { to, message });
        }
    }

    /// Returns the member that runs the child `key`, if this node's copy of the child's state is
    /// surplus. The copy is surplus if the child runs elsewhere and the hash ring assigns no copy
    /// to this node.
    fn surplus_for(&self, context: &Context<'_>, key: ChildKey) -> Option<MemberId> {
        let child = self.child(&key)?;
        let owner = child.process(&context.config.rule).map(|process| process.member_id);
        let owner = owner.filter(|owner| owner != context.me)?;
        let count = child.settings().and_then(|spec| spec.copies).map_or(0, |of| of.members);
        let workers = context.candidate_set.workers(&child.placement_key(key.1));
        let mut holders = workers.filter(|node| *node != owner.node()).take(count.into());
        (!holders.any(|node| node == context.me.node())).then(|| owner.clone())
    }
}
