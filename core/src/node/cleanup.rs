//! Deletes the end records and the tombstones of this node's journal.
//!
//! That cannot bring anything back, because each node adds an end to its
//! [ranges](crate::replication::ended_ranges) as soon as it sees the record. A record only has the
//! details, such as the outcome for a request that waits. So it stays for one *round*: until the
//! members that are up have it, and this node has what they have written by then.
//!
//! # When a finish becomes final
//!
//! The ranges tell a finish from a termination, because a duplicate outlives only the first. Kept
//! for good, that difference would split the ranges at every other child. But it only matters if a
//! duplicate can exist. The round shows that no member which is up has one. A member that is out of
//! reach can only run the generations that existed when it was last heard, and those are *exposed*.
//! So the finish of any other generation becomes final.
//!
//! The record of an exposed finish stays until the members that are down have it, or are forgotten.
//! Until then, `terminate` can still end their duplicate.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use crate::crdt::Version;
use crate::effect::Effect;
use crate::node::Node;
use crate::node::cluster::{Cluster, cluster};
use crate::node::modes::mode_of_new_child;
use crate::replication::ended_ranges::Span;
use crate::replication::retention::RetentionMark;
use crate::replication::shared_entries::JournalView;
use crate::types::{ChildKey, Generation, Map, MemberId, MemberKey, Set, Stamp, Time};
use crate::wire::entry::{DeletionReason, Key, SharedKey};
use crate::wire::ranges::Ending;

#[derive(Debug, Default)]
pub(super) struct Cleanup {
    retention: RetentionMark,
    /// The end records that wait for the next round.
    recent: Vec<OwnEnd>,
    round: Option<Round>,
    /// The end records that wait for members that are down, oldest first.
    parked: VecDeque<OwnEnd>,
    /// For each member that can run children: when it was last heard, if it was not up at the last
    /// check.
    absences: Map<MemberKey, Option<Time>>,
}

/// An end record that this node has written.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnEnd {
    pub(super) key: ChildKey,
    pub(super) generation: Generation,
    pub(super) previous: Option<Stamp>,
    pub(super) is_final: bool,
    pub(super) version: Version,
}

#[derive(Debug)]
struct Round {
    ends: Vec<OwnEnd>,
    /// The shared entries that show an ended value, in case its successor is on its way.
    stale: Set<SharedKey>,
    awaited: Awaited,
}

/// What a round waits for, in this order.
#[derive(Debug)]
enum Awaited {
    /// That the members which are up have this node's journal up to this version.
    Acks(Version),
    /// That their heartbeats tell how far their journals have got since.
    Heartbeats,
    /// That this node has each journal up to this version.
    Journals(Vec<(MemberId, Version)>),
}

impl Cleanup {
    pub(super) fn add(&mut self, end: OwnEnd) {
        self.recent.push(end);
    }

    /// Forgets the entries of the previous incarnation's journal, which other members adopt.
    pub(super) fn handle_new_journal(&mut self) {
        self.retention = RetentionMark::default();
        self.recent.clear();
        self.parked.clear();
        self.round.iter_mut().for_each(|round| {
            round.ends.clear();
            round.awaited = Awaited::Acks(0);
        });
    }

    /// Returns whether a member has gone out of reach since the last call, or was heard without
    /// coming up. It may then know of more generations than before.
    fn has_new_absence(&mut self, cluster: &Cluster<'_>) -> bool {
        let table = cluster.membership.table();
        let absence = |member: &MemberId| {
            let silence = table.silence(member, cluster.now).filter(|_| !table.is_visible(member));
            (member.key(), silence.map(|silence| cluster.now.saturating_sub(silence)))
        };
        let before = mem::replace(&mut self.absences, table.counting().map(absence).collect());
        self.absences.iter().any(|(member, heard)| {
            heard.is_some() && before.get(member).is_some_and(|before| before != heard)
        })
    }

    /// Takes the next step of the current round, and returns it if it is complete.
    fn advance(&mut self, cluster: &Cluster<'_>, me: &MemberId) -> Option<Round> {
        let round = self.round.as_mut()?;
        let replication = cluster.replication;
        let up = || cluster.others().filter(|it| cluster.membership.table().is_visible(it));
        let highest = |writer: &MemberId| {
            up().map(|peer| replication.held_by(writer, peer)).max().unwrap_or_default()
        };
        match &round.awaited {
            Awaited::Acks(version) => {
                if up().all(|peer| cluster.holds(peer, me, *version)) {
                    round.awaited = Awaited::Heartbeats;
                }
                return None;
            }
            Awaited::Heartbeats => {
                let others = replication.writers().filter(|writer| *writer != me);
                round.awaited =
                    Awaited::Journals(others.map(|it| (it.clone(), highest(it))).collect());
            }
            Awaited::Journals(_) => (),
        }
        let has_arrived = |(writer, head): &(MemberId, Version)| {
            let copied = replication.journal(writer).map_or(Version::MAX, |it| it.head());
            *head <= copied || highest(writer) <= copied
        };
        let is_complete =
            matches!(&round.awaited, Awaited::Journals(heads) if heads.iter().all(has_arrived));
        self.round.take_if(|_| is_complete)
    }
}

impl OwnEnd {
    fn journal_key(&self) -> Key {
        Key::Ended(self.key.0, self.key.1, self.generation)
    }
}

impl Node {
    /// Does the cleanup that is due. The view must be up to date with the journals.
    pub(super) fn clean_up(&mut self, me: &MemberId) {
        if self.cleanup.has_new_absence(&cluster!(self)) {
            self.range_log.expose(self.children.ended().newest());
        }
        if let Some(Round { ends, stale, .. }) = self.cleanup.advance(&cluster!(self), me) {
            ends.into_iter().for_each(|end| self.complete_end(me, end));
            stale.iter().for_each(|key| self.shared_entries.drop_ended(me, key, &mut self.effects));
        }
        self.release_parked(me);
        self.clean_up_writes(me);
        self.write_ranges();
        if self.cleanup.round.is_none() {
            let ends = mem::take(&mut self.cleanup.recent);
            let stale = self.shared_entries.take_stale();
            let awaited = Awaited::Acks(self.replication.head());
            let is_needed = !ends.is_empty() || !stale.is_empty();
            self.cleanup.round = is_needed.then_some(Round { ends, stale, awaited });
        }
    }

    /// Deletes or parks a record whose round is complete, and makes a finish final if it can be.
    fn complete_end(&mut self, me: &MemberId, end: OwnEnd) {
        let OwnEnd { key, generation, previous, is_final, version } = end;
        let cluster = cluster!(self);
        // The record is gone already if a later one implies it, or a duplicate has outlived it.
        let current = cluster.version_of(me, &end.journal_key());
        if current.is_some_and(|current| current != version) {
            return;
        }
        let is_in_use = self.children.child(&key).is_some_and(|child| {
            child.generations.is_active(generation) || child.is_claimed_in(generation)
        });
        if is_in_use {
            return self.cleanup.recent.extend(current.map(|_| end));
        }
        let may_continue = !is_final && generation.stamp() <= self.range_log.exposed();
        // A request to terminate a child that has ended must still learn that no majority knows.
        let is_unconfirmed =
            !cluster.is_on_majority(mode_of_new_child(&cluster, key.0), me, version);
        if !may_continue {
            let span = Span { creator: generation.creator(), previous, stamp: generation.stamp() };
            self.children.ended_mut().ranges.add(span, Ending::Final);
        }
        if may_continue || is_unconfirmed {
            self.cleanup.parked.extend(current.map(|_| end));
        } else {
            self.effects.push_back(Effect::delete(&end.journal_key(), DeletionReason::Ended));
        }
    }

    /// Deletes the parked records that all members have. If the journal is half full, deletes all.
    fn release_parked(&mut self, me: &MemberId) {
        let cluster = cluster!(self);
        let needs_room = self.config.journal_limit() / 2 < self.replication.own_size();
        let is_done = |end: &mut OwnEnd| needs_room || cluster.is_everywhere(me, end.version);
        while let Some(end) = self.cleanup.parked.pop_front_if(is_done) {
            if cluster.version_of(me, &end.journal_key()) == Some(end.version) {
                self.effects.push_back(Effect::delete(&end.journal_key(), DeletionReason::Ended));
            }
        }
    }

    /// Deletes the superseded writes of shared entries, and the tombstones after their retention.
    fn clean_up_writes(&mut self, me: &MemberId) {
        let expired = self.cleanup.retention.handle_heartbeat(self.now, self.replication.head());
        let cluster = cluster!(self);
        let journals = JournalView {
            version: &|holder, key| cluster.replication.journal(holder)?.version(key),
            is_everywhere: &|journal, version| cluster.is_everywhere(journal, version),
        };
        self.shared_entries.remove_superseded(me, &journals, &mut self.effects);
        let unused = self.shared_entries.unused_tombstones(me).filter(|(key, dot)| {
            let version = cluster.version_of(me, &Key::SharedEntry(key.clone(), *dot));
            version.is_some_and(|version| version <= expired)
        });
        for (key, dot) in Vec::from_iter(unused) {
            self.shared_entries.clean_up(me, &key, dot, &mut self.effects);
        }
    }
}

#[cfg(test)]
mod tests;
