//! Leases guarantee that a child runs on only one node, under any network faults.
//!
//! ```text
//!   holder                                        voter
//!     │ writes its claim into its journal           │
//!     │──── journal ───────────────────────────────▶│ copies it
//!     │ reads its clock                             │
//!     │──── LeaseRequest { attempt } ──────────────▶│ promises all keys that are claimed there
//!     │◀─── LeaseReply { have, refused } ───────────│ and not promised to other nodes
//!     │ with a majority: runs for one lease length from that time          │
//! ```
//!
//! A key identifies a child. The holder is the node that requests or holds a lease. A lease request
//! lists no keys, because the voter reads the holder's claims from its copy of the holder's
//! journal. A node renews all its leases with one periodic lease request. A voter answers with a
//! promise not to grant the claimed keys to other nodes for a limited time. The promise for a key
//! ends early when the voter learns that the claim was deleted.
//!
//! Voters keep their promises only in memory. After a restart, a voter grants no leases until all
//! promises from before the restart have expired.
//!
//! # Safety
//!
//! Two leases on one key never overlap in time. Consider two successive leases on one key. A
//! majority of the voters granted each lease, and two majorities share at least one voter. The
//! first holder measures its lease from a time just before it sent the lease request. The shared
//! voter made its promise after receiving that request. The promise therefore started later than
//! the first lease. The same voter promised the key to the second holder only after one of these
//! events:
//!
//! * The first promise expired. A promise lasts longer than a lease, even if the clocks of the two
//!   nodes run at different rates ([`Voters::rate_error_ppm`](crate::Voters::rate_error_ppm)).
//! * The first holder withdrew its claim. A holder withdraws a claim only after the process that
//!   used the lease has stopped.
//! * The voter restarted, lost its promises, and granted no leases for as long as a promise lasts.
//!
//! Sources: leases are from Gray and Cheriton, SOSP 1989. The idea that a majority grants a lease
//! is from Trencseni et al., "PaxosLease", arXiv:1209.4187. In contrast to PaxosLease, a lease
//! request in Ordu covers all claims in the holder's journal instead of a single key.

mod holder;
mod voter;
pub(crate) mod voter_set;

pub(crate) use crate::leases::holder::{LeaseHolder, LeaseOutput};
pub(crate) use crate::leases::voter::Voter;

/// The parts of a claim entry that voters and lease holders use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClaimSummary {
    pub(crate) number: u64,
    pub(crate) fencing_token: u64,
    /// Whether the claim's process already runs the child. If so, the lease has been granted.
    pub(crate) has_run: bool,
}

#[cfg(test)]
mod tests;
