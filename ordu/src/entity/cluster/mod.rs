//! What the entity layer does together with other nodes: placing shards, agreeing on the time,
//! detecting lost writes and stranded messages, and connecting an embedded store.

pub(crate) mod backlogs;
pub(crate) mod clock_rounds;
pub(crate) mod lost_writes;
pub(crate) mod peers;
pub(crate) mod placement;
pub(crate) mod stranded;
