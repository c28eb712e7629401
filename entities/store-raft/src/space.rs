//! Decides how much data a disk may hold, and when a compaction must reclaim space. It does no I/O.
//!
//! A full compaction, and a snapshot from the leader, each write a second copy of the rows before
//! they remove the first. So a replica needs **twice its data, plus a reserve** for its log and its
//! checkpoints. The store refuses growth at that point, which leaves enough space to delete data
//! and compact.

use std::fmt;

use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 192 * MIB;

/// The space that a compaction leaves free for concurrent writes.
pub(crate) const COMPACTION_MARGIN: u64 = 32 * MIB;

/// How much of its disk a replica uses.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskUsage {
    /// The size of its rows in bytes, with the old values that no compaction has dropped yet.
    pub data_bytes: u64,
    /// The size of its directory plus the free space of the file system, in bytes. It is `None`
    /// where the free space is unknown, as on Windows.
    pub capacity_bytes: Option<u64>,
}

/// How short of space a [`DiskUsage`] is. Each level includes the effects of the lower ones.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Pressure {
    None,
    /// The replica needs over 80 % of the disk. Health warns, and compactions begin early.
    Filling,
    /// The nodes roll back the turns that would add data.
    Full,
    /// In-flight commits have used part of the reserve. The leader rejects commits that add data,
    /// and checkpoints wait for compactions.
    Exhausted,
    /// Most of the reserve is gone, so another program has filled the disk. That is a fault of this
    /// replica, and a majority with enough space carries on without it.
    Overrun,
}

impl DiskUsage {
    /// Returns the [size of the data](Self::data_bytes) beyond which the store refuses to grow.
    pub fn max_data_bytes(&self) -> Option<u64> {
        self.capacity_bytes.map(|capacity| capacity.saturating_sub(RESERVE) / 2)
    }

    pub(crate) fn pressure(&self) -> Pressure {
        let Some(capacity) = self.capacity_bytes else { return Pressure::None };
        let reserve = capacity.saturating_sub(self.data_bytes.saturating_mul(2));
        [
            (RESERVE / 3, Pressure::Overrun),
            (RESERVE / 6 * 5, Pressure::Exhausted),
            (RESERVE, Pressure::Full),
            (RESERVE + capacity / 5, Pressure::Filling),
        ]
        .into_iter()
        .find(|(threshold, _)| reserve < *threshold)
        .map_or(Pressure::None, |(_, pressure)| pressure)
    }

    /// Returns how much log the disk can keep for replicas that lag behind.
    pub(crate) fn capacity_for_log(&self) -> u64 {
        self.max_data_bytes()
            .map_or(u64::MAX, |max| max.saturating_sub(self.data_bytes) + RESERVE / 6)
    }

    /// Returns whether a full compaction is due, given that the files have grown from `compacted`
    /// to `current` bytes since the last one.
    ///
    /// The growth may consist only of overwritten values, which must not make the store seem full.
    /// So a disk that is filling up is compacted once the growth has used half of the remaining
    /// space, and at least 8 MiB.
    pub(crate) fn has_outgrown(&self, compacted: u64, current: u64) -> bool {
        let room = self.max_data_bytes().unwrap_or(u64::MAX).saturating_sub(compacted);
        Pressure::Filling <= self.pressure()
            && (room / 2).max(8 * MIB) <= current.saturating_sub(compacted)
    }
}

/// Writes, for example, `310 MiB of at most 404`.
impl fmt::Display for DiskUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB", self.data_bytes / MIB)?;
        self.max_data_bytes().map_or(Ok(()), |max| write!(f, " of at most {}", max / MIB))
    }
}

/// Returns the disk pressure of a store with the given number of `voters`, from the pressures of
/// those that respond.
pub(crate) fn store_pressure(voters: usize, present: &[Pressure]) -> Pressure {
    let sound = present.iter().filter(|pressure| **pressure < Pressure::Overrun);
    let highest =
        if voters < 2 * sound.clone().count() { sound.max() } else { present.iter().max() };
    highest.copied().unwrap_or(Pressure::None)
}

#[cfg(test)]
mod tests {
    use super::Pressure::{Exhausted, Filling, Full, Overrun};
    use super::*;

    #[test]
    fn disk_holds_half_of_what_the_reserve_leaves() {
        let usage = |data| DiskUsage { data_bytes: data * MIB, capacity_bytes: Some(1_000 * MIB) };
        assert_eq!(usage(0).max_data_bytes(), Some(404 * MIB));
        let pressures = [304, 305, 404, 405, 421, 469].map(|data| usage(data).pressure());
        assert_eq!(pressures, [Pressure::None, Filling, Filling, Full, Exhausted, Overrun]);
    }

    #[test]
    fn fullest_replica_counts_unless_it_is_overrun_and_not_needed() {
        assert_eq!(store_pressure(3, &[Filling, Filling, Full]), Full);
        assert_eq!(store_pressure(3, &[Filling, Filling, Overrun]), Filling);
        assert_eq!(store_pressure(3, &[Filling, Overrun]), Overrun);
    }
}
