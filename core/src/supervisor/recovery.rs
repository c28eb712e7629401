//! Finds the newest copy of a child's state before the child starts.
//!
//! A hash ring selects the members that keep copies, but the ring may have changed since the state
//! was saved. The node that starts the child therefore requests a copy from every member that is
//! up. Each member gets one query, which lists all children that are about to start. If a child
//! needs a lease, the node gets the lease before it asks. The lease prevents an earlier process of
//! the child from saving a newer state after the members have answered.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::{Event, StartReason};
use crate::effect::Effect;
use crate::spec::Restart;
use crate::supervisor::child::Child;
use crate::supervisor::runs::RunPhase;
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{ChildKey, Map, MemberId, NodeId, Set, Time, WallTime};
use crate::wire::message::{CopyHeader, CopyList, CopyQuery, CopyVersion, Message};

/// The children that wait for the newest copy of their state before they start.
///
/// Invariant: this node's `Instance` of each listed child is in the phase [`RunPhase::Fetching`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Recoveries {
    by_child: Map<ChildKey, Recovery>,
    /// The children that the next call of `send_queries` must process.
    due: Set<ChildKey>,
    last_query: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Recovery {
    began: Time,
    /// The id of the last `CopyQuery` that this node sent before this recovery began. Only answers
    /// to later queries are used.
    after_query: u64,
    /// The answer of each member: the header of its copy of the child's state, or `None` if it has
    /// no copy.
    answers: Map<MemberId, Option<CopyHeader>>,
    /// The members that reported a copy of the child's state, but did not send the copy when this
    /// node requested it.
    silent: Set<MemberId>,
    /// The copy of the child's state that this node is fetching; `None` until this node has chosen
    /// a copy.
    chosen: Option<Source>,
}

/// A copy of a child's state, from which the child can start.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Source {
    version: CopyVersion,
    member_id: MemberId,
    number: u64,
    bytes: u64,
    /// The time when this copy of the child's state was saved. `None` if the state was handed over
    /// in a planned move.
    saved_at: Option<WallTime>,
}

impl Recoveries {
    pub(super) fn contains(&self, key: &ChildKey) -> bool {
        self.by_child.contains_key(key)
    }

    pub(super) fn remove(&mut self, key: &ChildKey) {
        self.by_child.remove(key);
        self.due.remove(key);
    }

    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn recheck(&mut self) {
        self.due.extend(self.by_child.keys().copied());
    }
}

impl Recovery {
    /// Returns `chosen` if it is a saved copy of the child's state. Returns `None` for a state that
    /// was handed over in a planned move.
    fn chosen_copy(&self) -> Option<&Source> {
        self.chosen.as_ref().filter(|source| source.saved_at.is_some())
    }

    /// Iterates over the other members that are up and have not answered the query for a saved
    /// state. Skips members with the client role.
    fn unanswered<'a>(&'a self, context: &'a Context<'_>) -> impl Iterator<Item = &'a MemberId> {
        let others = context.visible.iter().filter(|member| *member != context.me);
        others.filter(|of| context.membership.counts(of) && !self.answers.contains_key(of))
    }

    /// Returns all states that the child could start from. These are the copies that members have
    /// reported, this node's copy `own`, and the states that the child's earlier processes have
    /// handed over.
    fn sources(&self, me: &MemberId, own: Option<CopyHeader>, child: &Child) -> Vec<Source> {
        let answers = self.answers.iter().map(|(member_id, header)| (member_id, *header));
        let copies = answers.chain([(me, own)]).filter_map(|(member_id, header)| {
            let header = header.filter(|header| !child.rejects(header))?;
            let CopyHeader { version, number, bytes, saved_at, .. } = header;
            let (member_id, saved_at) = (member_id.clone(), Some(saved_at));
            Some(Source { version, member_id, number, bytes, saved_at })
        });
        let moves = child.open_handovers().filter_map(|of| {
            let (member_id, number, bytes) = (of.member_id.clone(), of.number, of.entry.bytes);
            Some(Source { version: of.entry.version?, member_id, number, bytes, saved_at: None })
        });
        copies.chain(moves).filter(|source| source.bytes <= STATE_BYTES_MAX as u64).collect()
    }
}

impl Supervisor {
    /// The maximum number of children in one `CopyQuery`. The query asks a member which copies of
    /// the children's saved states it keeps.
    pub(super) const QUERY_MAX: usize = 1_024;

    /// Begins to search for the newest copy of a child's state. The child's process, which has the
    /// local id `number`, will start from that copy.
    pub(super) fn recover(&mut self, now: Time, number: u64) {
        let key = self.instances[&number].key;
        let recovery = Recovery {
            began: now,
            after_query: self.recoveries.last_query,
            answers: Map::new(),
            silent: Set::new(),
            chosen: None,
        };
        self.recoveries.by_child.insert(key, recovery);
        self.recoveries.due.insert(key);
        self.set_phase(number, RunPhase::Fetching);
    }

    /// Continues the search for the newest saved state of each child in `recoveries.due`. Queries
    /// the members that have not yet reported which saved state they have.
    pub(super) fn send_queries(&mut self, context: &mut Context<'_>) {
        let mut queries: Map<MemberId, Vec<ChildKey>> = Map::new();
        for key in mem::take(&mut self.recoveries.due) {
            self.check_recovery(context, key);
            let Some(recovery) = self.recoveries.by_child.get(&key) else { continue };
            let unanswered = recovery.unanswered(context).filter(|_| recovery.chosen.is_none());
            // This node may already have chosen a member to fetch the child's state from. Query
            // that member again, because it may have a newer copy by now.
            let holder = recovery.chosen_copy().map(|source| &source.member_id);
            for member_id in unanswered.chain(holder.filter(|holder| *holder != context.me)) {
                queries.get_or_default(member_id.clone()).push(key);
            }
        }
        self.recoveries.last_query = self.recoveries.last_query.wrapping_add(1);
        for (to, children) in queries {
            for children in children.chunks(Self::QUERY_MAX).map(Vec::from) {
                let query = CopyQuery { id: self.recoveries.last_query, children };
                let (to, message) = (to.clone(), Message::CopyQuery(query));
                self.effects.push_back(Effect::SendToIncarnation { to, message });
            }
        }
    }

    pub(crate) fn handle_copy_list(
        &mut self,
        context: &mut Context<'_>,
        from: &MemberId,
        list: CopyList,
    ) {
        let mut seen = Set::new();
        let copies = list.copies.into_iter().take(Self::QUERY_MAX);
        for (key, header) in copies.filter(|(key, _)| seen.insert(*key)) {
            let recovery = self.recoveries.by_child.get_mut(&key);
            if let Some(recovery) = recovery.filter(|own| own.after_query < list.id) {
                recovery.answers.insert(from.clone(), header);
                let chosen = recovery.chosen_copy().filter(|source| source.member_id == *from);
                if chosen.is_some_and(|source| Some(source.number) != header.map(|of| of.number)) {
                    self.choose_copy(context, key);
                } else {
                    self.check_recovery(context, key);
                }
            }
        }
    }

    /// Chooses the copy of the state from which the child `key` starts. The choice is made once all
    /// members have reported their copies, or after a timeout. Chooses again if the member with the
    /// chosen copy is down.
    fn check_recovery(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let Some(recovery) = self.recoveries.by_child.get(&key) else { return };
        let is_complete = match &recovery.chosen {
            Some(source) => !context.visible.contains(&source.member_id),
            None => {
                // A moving child can get its latest state from its previous node. It therefore need
                // not wait for disconnected members to report their copies.
                let is_move = self.child(&key).is_some_and(|of| 0 < of.open_handovers().count());
                let is_awaited = |of: &MemberId| !is_move || context.membership.is_open(of.node());
                // The time limit is long enough to detect the crash of a member.
                let limit = context.config.failure_timeout.saturating_mul(2);
                limit <= context.now.since(recovery.began)
                    || !recovery.unanswered(context).any(is_awaited)
            }
        };
        if is_complete {
            self.choose_copy(context, key);
        }
    }

    /// Chooses another copy of the saved state of the child `key`, after the member `source` has
    /// failed to send its copy.
    pub(super) fn skip_copy(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        source: &MemberId,
    ) {
        if let Some(recovery) = self.recoveries.by_child.get_mut(&key) {
            recovery.silent.insert(source.clone());
            self.choose_copy(context, key);
        }
    }

    /// Fetches the newest copy of the state of the child `key`. Starts the child at once if this
    /// node has that copy, or if no copy exists.
    fn choose_copy(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let (Some(number), Some(child)) = (self.process_of(&key), self.child(&key)) else { return };
        let (recovery, own) = (&self.recoveries.by_child[&key], self.usable_copy(&key).cloned());
        let mut sources = recovery.sources(context.me, own.as_ref().map(|own| own.header), child);
        let newest = sources.iter().map(|source| source.version).max();
        sources.retain(|Source { member_id, .. }| {
            context.visible.contains(member_id) && !recovery.silent.contains(member_id)
        });
        // Among equal versions, prefer a handed-over state over a saved copy. The child's previous
        // node keeps the handed-over state until another node fetches it.
        let rank = |of: &Source| (of.version, of.saved_at.is_none(), of.member_id == *context.me);
        let chosen = sources.into_iter().max_by_key(rank);

        newest.into_iter().for_each(|newest| self.raise_ballot(key, newest));
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        if let Some(newest) = newest {
            if instance.claim.rank_inputs.ballot.is_some_and(|own| Some(own) < newest.ballot) {
                // A copy of the child's state has a higher fencing token (`ballot`) than this
                // process. The members with that copy would reject every state that this process
                // saves, so withdraw the claim.
                return self.withdraw_request(number);
            }
            instance.claim.epoch = instance.claim.epoch.max(newest.epoch.saturating_add(1));
        }
        let is_here =
            |source: &Source| source.member_id == *context.me && source.saved_at.is_some();
        let remote = chosen.clone().filter(|source| !is_here(source));
        instance.state = own.filter(|_| chosen.as_ref().is_some_and(is_here)).map(|own| own.state);
        self.recoveries.by_child.get_mut(&key).expect("the child waits for a copy").chosen = chosen;
        if let Some(Source { member_id, number, bytes, .. }) = remote {
            let (from, bytes) = ((member_id, number), bytes as usize);
            self.transfers.begin(context.now, key, from, bytes, &mut self.effects);
        } else {
            self.transfers.remove(&key, &mut self.effects);
            self.end_fetch(context, key, number);
        }
    }

    /// Ends the search for the newest saved copy of a child's state. Called when the process
    /// `number` starts to run the child. If the process starts from a saved copy, returns the age
    /// of that copy.
    pub(super) fn end_recovery(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
    ) -> Option<Duration> {
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        let key = instance.key;
        let recovery = self.recoveries.by_child.remove(&key)?;
        self.recoveries.due.remove(&key);
        let now = context.clock.stamp().wall();
        let saved_at = recovery.chosen.as_ref().and_then(|source| source.saved_at);
        let age = saved_at.map(|at| now.as_millis().saturating_sub(at.as_millis()));
        let age = age.map(Duration::from_millis);
        // A `Temporary` child never fails over, so its start reason stays `Fresh` even if a saved
        // state exists. The process that saved the state may still run on a member that this node
        // cannot see.
        let may_fail_over = instance.spec.restart != Restart::Temporary;
        if instance.reason == StartReason::Fresh && recovery.chosen.is_some() && may_fail_over {
            // The recovered state proves that the child has run before. All nodes that knew of that
            // run have stopped, so this start looked like the first (`Fresh`).
            (instance.reason, instance.has_run) = (StartReason::FailedOver, true);
        }
        let silent = recovery.unanswered(context).chain(&recovery.silent);
        let silent: Vec<NodeId> = silent.map(|member_id| member_id.node().clone()).collect();
        let is_move = recovery.chosen.is_some() && saved_at.is_none();
        if !silent.is_empty() || instance.reason != StartReason::Fresh && !is_move {
            let age = age.or(is_move.then_some(Duration::ZERO));
            let event = Event::StateRecovered { child: key.1, age, silent };
            self.effects.push_back(Effect::event(event));
        }
        if let Some(state) = instance.state.clone() {
            self.save(context, number, state, saved_at.unwrap_or(now));
        }
        age
    }
}
