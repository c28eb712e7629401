//! Decides which side of a network partition keeps the shards, when both sides can reach the store.
//!
//! Each side believes that the other is down and claims all shards. That is safe, but the owners
//! would keep fencing each other and get little done, so one side has to yield.
//!
//! Each node regularly updates a **heartbeat record** in the store, and reads those of all others.
//! Writers that this node sees as up are on its side. A node that seems down but keeps writing must
//! be on another side. The side with the most writers wins, and a tie goes to the side that used
//! the store first. If five nodes split into three and two, for example, the two give up their
//! shards. A wrong decision only costs time, because epochs still fence stale owners.
//!
//! Orleans arbitrates through a table in the same way (Bernstein et al., "Orleans: Distributed
//! Virtual Actors for Programmability and Scalability", 2014). This version does not depend on wall
//! clocks.

use alloc::vec::Vec;
use core::cmp::Reverse;

use ordu_core::internal::{Map, Set, Sort as _};
use ordu_core::{Blob, NodeId};
use serde::{Deserialize, Serialize};

use crate::rows::{decode_row, encode_row};
use crate::store::HeartbeatUpdate;

/// A heartbeat record is stale after this many readings without a change. Counting readings instead
/// of time means that a store outage makes no record stale. A writer that has been unable to run
/// shards for as many readings is not counted for its side either.
const STALE_READINGS: u32 = 4;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct HeartbeatRecord {
    node: NodeId,
    /// The number of the heartbeat.
    beat: u64,
    /// Whether the node could run shards if it won.
    is_able: bool,
    /// The order in which the node's cluster began to use the store, which breaks ties. It is
    /// higher than in any record that existed before that cluster, and `None` in the first
    /// heartbeat.
    arrival: Option<u64>,
    /// Identifies the node's side of a network partition by the lowest member id on that side.
    side: u64,
    /// The writers that this node does not see as up. They may still see this node as up.
    missed: Vec<u64>,
    progress: Map<u32, Progress>,
}

/// How the real operations of a node fare on one server of the store.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Counts the commits that the store has answered promptly.
    pub(crate) commits: u64,
    /// Whether any operation is overdue.
    pub(crate) is_stuck: bool,
}

/// A member with a heartbeat record.
#[derive(Debug)]
struct Writer {
    record: HeartbeatRecord,
    unchanged_readings: u32,
    unable_readings: u32,
    relation: Relation,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Relation {
    Up,
    /// The writer is not seen as up, and may be dead.
    Missed,
    /// The writer is not seen as up but has kept writing, so it is across a network partition.
    Apart,
}

/// The rank of one side of a network partition. The side that compares highest keeps the shards.
#[derive(Default, Eq, Ord, PartialEq, PartialOrd)]
struct Strength {
    writers: usize,
    /// The tie-breaker: the side's lowest tuple of arrival, node name and member id.
    oldest: Option<Reverse<(u64, NodeId, u64)>>,
}

#[derive(Debug)]
pub(crate) struct Arbiter {
    node: NodeId,
    arrival: Option<u64>,
    writers: Map<u64, Writer>,
    partitioned_peers: Vec<NodeId>,
    /// `None` before the first reading.
    wins: Option<bool>,
    has_ever_won: bool,
}

impl Arbiter {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            arrival: None,
            writers: Map::new(),
            partitioned_peers: Vec::new(),
            wins: None,
            has_ever_won: false,
        }
    }

    /// Returns the heartbeat with the number `beat`, for the member `own`.
    pub(crate) fn heartbeat(
        &self,
        beat: u64,
        own: u64,
        up: &Set<u64>,
        is_able: bool,
        progress: Map<u32, Progress>,
    ) -> HeartbeatUpdate {
        let mut record = HeartbeatRecord {
            node: self.node.clone(),
            beat,
            is_able,
            arrival: self.arrival,
            side: own,
            missed: Vec::new(),
            progress,
        };
        let mut removed = Vec::new();
        for (&member, writer) in self.writers.iter().filter(|(member, _)| **member != own) {
            if writer.is_stale() {
                removed.push(member);
            } else if up.contains(&member) {
                record.side = record.side.min(member);
            } else {
                record.missed.push(member);
            }
        }
        HeartbeatUpdate { record: Some((own, encode_row(&record))), removed }
    }

    /// Handles the records that the store returned for a heartbeat of the member `own`. `up` has
    /// the members that were up when that heartbeat was sent.
    pub(crate) fn handle_records(&mut self, own: u64, up: &Set<u64>, records: Vec<(u64, Blob)>) {
        let mut writers = Map::new();
        for (member, bytes) in records {
            // Skip records in a newer format. The nodes that can read them also remove them.
            let Ok(record) = decode_row(&bytes) else { continue };
            let is_up = member == own || up.contains(&member);
            writers.insert(member, Writer::new(record, is_up, self.writers.get(&member)));
        }
        // A store can lose its heartbeat records, so remember those of the other side until they
        // are stale.
        for (member, before) in &self.writers {
            if before.relation == Relation::Apart && !before.is_stale() {
                let unchanged = || Writer::new(before.record.clone(), false, Some(before));
                writers.get_or_insert_with(*member, unchanged);
            }
        }
        self.writers = writers;
        // Adding the number of writers ranks this node after those that have not written their
        // arrival yet.
        let last = self.writers.values().filter_map(|writer| writer.record.arrival).max();
        let new = last.unwrap_or(0).saturating_add(self.writers.len() as u64);
        // Adopt the earliest arrival on this side, so a cluster keeps its rank in a rolling deploy.
        let side = self.writers.values().filter(|writer| writer.relation == Relation::Up);
        let arrivals = side.filter_map(|writer| writer.record.arrival);
        self.arrival = arrivals.chain([self.arrival.unwrap_or(new)]).min();
        self.judge(own);
    }

    fn judge(&mut self, own: u64) {
        let mut own_side = Strength::default();
        let mut other_sides = Map::<u64, Strength>::new();
        self.partitioned_peers.clear();
        for (&member, writer) in self.writers.iter().filter(|(_, writer)| !writer.is_stale()) {
            let is_on_other_side =
                writer.relation == Relation::Apart || writer.record.missed.contains(&own);
            // A missed writer may be dead or partitioned. A starting node can afford to count it as
            // a rival until its record goes stale. A node that has won before does not, because
            // that would delay every failover.
            let may_be_on_other_side = writer.relation == Relation::Missed && !self.has_ever_won;
            if is_on_other_side {
                self.partitioned_peers.push(writer.record.node.clone());
            }
            if STALE_READINGS <= writer.unable_readings {
                continue;
            }
            if is_on_other_side || may_be_on_other_side {
                other_sides.get_or_default(writer.record.side).add(member, &writer.record);
            } else if writer.relation == Relation::Up {
                own_side.add(member, &writer.record);
            }
        }
        self.partitioned_peers.order();
        let wins = other_sides.values().all(|other| *other < own_side);
        self.wins = Some(wins);
        self.has_ever_won |= wins;
    }

    /// Returns whether the side of this node keeps the shards; `None` before the first reading.
    pub(crate) fn wins(&self) -> Option<bool> {
        self.wins
    }

    /// Returns the progress of the other members on this side, by their latest heartbeat records.
    pub(crate) fn peers(&self, server: u32) -> impl Iterator<Item = (u64, Progress)> {
        self.writers
            .iter()
            .filter(|(_, writer)| {
                writer.relation == Relation::Up && writer.record.node != self.node
            })
            .filter_map(move |(member, writer)| {
                Some((*member, *writer.record.progress.get(&server)?))
            })
    }

    pub(crate) fn partitioned_peers(&self) -> &[NodeId] {
        &self.partitioned_peers
    }
}

impl Writer {
    fn new(record: HeartbeatRecord, is_up: bool, before: Option<&Self>) -> Self {
        let unchanged = before.filter(|before| before.record.beat == record.beat);
        let relation = match before.map(|before| before.relation) {
            _ if is_up => Relation::Up,
            None | Some(Relation::Up) => Relation::Missed,
            Some(Relation::Missed) if unchanged.is_some() => Relation::Missed,
            Some(Relation::Missed | Relation::Apart) => Relation::Apart,
        };
        let unchanged_readings =
            unchanged.map_or(0, |before| before.unchanged_readings.saturating_add(1));
        let unable = before.filter(|_| !record.is_able);
        let unable_readings = unable.map_or(0, |before| before.unable_readings.saturating_add(1));
        Self { record, unchanged_readings, unable_readings, relation }
    }

    fn is_stale(&self) -> bool {
        STALE_READINGS <= self.unchanged_readings
    }
}

impl Strength {
    fn add(&mut self, member: u64, record: &HeartbeatRecord) {
        self.writers += 1;
        let own = record.arrival.map(|arrival| Reverse((arrival, record.node.clone(), member)));
        self.oldest = self.oldest.take().max(own);
    }
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;

    #[test]
    fn golden_heartbeat_keeps_its_bytes() {
        let mut samples = Samples::default();
        samples.add_variants("heartbeat", |record: &HeartbeatRecord| encode_row(record).to_vec());
        samples.assert_golden("heartbeat-1.txt");
    }
}
