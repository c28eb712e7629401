//! The journal entry that lists what has ended, as ranges of stamps.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{MemberKey, Stamp};

/// How a generation or a write has ended. A later variant implies an earlier one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) enum Ending {
    /// One process of the generation has ended, and a duplicate may outlive it. The value is the
    /// latest [`outlived`](crate::wire::entry::SpecEntry::outlived) to which this applies.
    Finished(Stamp),
    /// Nothing continues it.
    Final,
}

/// A range of one creator's stamps.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedRange {
    /// The distance from the end of the previous range in the list, or from zero.
    pub(crate) gap: u64,
    pub(crate) length: u64,
    pub(crate) ending: Ending,
}

/// The ranges of several creators.
pub(crate) type RangeList = Vec<(MemberKey, Vec<EncodedRange>)>;

/// A part of the writer's ranges. Readers add it to theirs, and ignore its deletion.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct RangesEntry {
    pub(crate) generations: RangeList,
    /// The writes of shared entries.
    pub(crate) writes: RangeList,
    /// A member that was out of reach may run the generations up to this stamp.
    pub(crate) exposed: Stamp,
}
