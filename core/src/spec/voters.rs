//! The configuration of leases and their voters.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::fmt;
use core::time::Duration;

use crate::types::limits::VOTERS_MAX;
use crate::types::{IdError, NodeId};
use serde::{Deserialize, Serialize};

/// The exclusive upper limit for the epochs (version numbers) of voter sets and for the round
/// numbers of fencing tokens. The limit ensures that incrementing these numbers never overflows.
pub(crate) const EPOCHS_MAX: u64 = 1 << 62;

const MILLION: u32 = 1_000_000;

/// The nodes that grant leases, and the settings of leases.
///
/// Voters are configured, and not derived from the membership. Otherwise, each side of a network
/// split could form its own majority. All nodes must have the same `Voters` configuration. A node
/// refuses peers with a different one. At run time, a majority of the voters can add or remove one
/// voter at a time ([`VoterChange`](crate::VoterChange)).
///
/// Two leases on the same child or name never overlap if these conditions hold:
/// * All running nodes have the same configuration. Before you change the configured voters or
///   lease duration, stop all nodes. Then wait for the duration that [`promise`](Self::promise)
///   returns.
/// * The rate of every node's clock deviates from true time by at most `rate_error_ppm`, even while
///   the machine sleeps ([`Runtime`](crate::api::transport::Runtime)).
/// * No two running nodes have the same voter id.
/// * Every restart of a voter must create a new [`Node`](crate::Node) value. A voter with
///   persistent storage must restart with the last record that it stored
///   ([`VoterStore`](crate::VoterStore)). Suppose that the voter set has changed, and a current or
///   former voter loses this record. Do not restart that node with its old configuration. Give it
///   either a new node id, or the current voter set and its `epoch`.
///
/// Leases are safe even if clocks show different times or nodes pause. They are also safe if
/// messages are delayed, lost, duplicated or reordered.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct Voters {
    /// The number of this voter set. Later voter sets have higher numbers. Default: 1.
    pub epoch: u64,
    /// The ids of the voters. There must be 1 to 7 voters. Any member can be a voter, even if it
    /// runs no children. Four voters tolerate no more failures than three, so use an odd number.
    pub nodes: BTreeSet<NodeId>,
    /// The duration of a lease, measured from the time of the lease request. Range: 200 ms to 1 h.
    /// Default: 5 s. A lease is renewed five times within its duration. With shorter leases, the
    /// children of a failed node restart sooner. With longer leases, children survive longer
    /// network failures.
    pub lease: Duration,
    /// How far the rate of a node's clock may deviate from true time, in parts per million.
    /// Default: 10,000 (1 %). Maximum: 100,000. With a higher value, voters wait longer before they
    /// grant an expired lease to another node.
    pub rate_error_ppm: u32,
}

impl Voters {
    /// Creates a configuration with these voters and default settings.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let nodes = nodes.into_iter().collect();
        Self { epoch: 1, nodes, lease: Duration::from_secs(5), rate_error_ppm: 10_000 }
    }

    /// Returns the number of voters in a majority.
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Returns how long a voter refuses a lease to all other nodes after granting it to one node.
    /// This *promise* is timed on the voter's clock. The promise outlasts the lease, even if the
    /// voter's clock runs fast and the lease holder's clock runs slow.
    ///
    /// A voter that has just started grants no leases for the duration of a promise, because it has
    /// forgotten its earlier promises.
    pub fn promise(&self) -> Duration {
        let slow = MILLION.saturating_sub(self.rate_error_ppm);
        let fast = MILLION.saturating_add(self.rate_error_ppm);
        let us = self.lease.as_micros().saturating_mul(fast.into());
        let us = us.div_ceil(slow.max(1).into());
        Duration::from_micros(u64::try_from(us).unwrap_or(u64::MAX).saturating_add(1))
    }

    /// Returns the interval at which leases are renewed.
    pub fn period(&self) -> Duration {
        self.lease / 5
    }

    /// Checks the number of voters and the range of each setting.
    ///
    /// # Errors
    ///
    /// The error names the first setting that is out of range.
    pub fn check(&self) -> Result<(), VotersError> {
        let count = self.nodes.len();
        let most = VOTERS_MAX;
        if count == 0 || most < count {
            return Err(VotersError::Count { count, most });
        }
        let least = Duration::from_millis(200);
        let most = Duration::from_secs(60 * 60);
        if self.lease < least || most < self.lease {
            return Err(VotersError::Lease { lease: self.lease, least, most });
        }
        if EPOCHS_MAX <= self.epoch {
            return Err(VotersError::Epoch { epoch: self.epoch });
        }
        if MILLION / 10 < self.rate_error_ppm {
            return Err(VotersError::RateError { ppm: self.rate_error_ppm, most: MILLION / 10 });
        }
        Ok(())
    }
}

impl<S: AsRef<str>, const N: usize> TryFrom<[S; N]> for Voters {
    type Error = VotersError;

    fn try_from(names: [S; N]) -> Result<Self, VotersError> {
        Vec::from(names).try_into()
    }
}

impl<S: AsRef<str>> TryFrom<Vec<S>> for Voters {
    type Error = VotersError;

    fn try_from(names: Vec<S>) -> Result<Self, VotersError> {
        let nodes = names.iter().map(|name| {
            let voter = name.as_ref();
            NodeId::new(voter)
                .map_err(|source| VotersError::NodeId { voter: voter.to_owned(), source })
        });
        Ok(Self::new(nodes.collect::<Result<Vec<_>, _>>()?))
    }
}

impl From<Infallible> for VotersError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// An invalid configuration of voters.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum VotersError {
    /// The name of a voter is invalid.
    #[error("invalid voter name {voter:?}")]
    NodeId {
        /// The name as it was configured.
        voter: String,
        /// The rule that the name breaks.
        source: IdError,
    },
    /// There are no voters, or too many.
    #[error("{count} voters configured; use 1 to {most}, preferably 3 or 5")]
    Count {
        /// The number of configured voters.
        count: usize,
        /// The most voters that a cluster can have.
        most: usize,
    },
    /// The lease is too short to be renewed in time, or too long.
    #[error("lease duration {lease:?} is out of range: use {least:?} to {most:?}")]
    Lease {
        /// The configured duration.
        lease: Duration,
        /// The shortest valid duration.
        least: Duration,
        /// The longest valid duration.
        most: Duration,
    },
    /// The epoch is too high. Each change of the voters increases the epoch, which must not
    /// overflow.
    #[error("voter set epoch {epoch} is too high; number voter sets from 1")]
    Epoch {
        /// The configured epoch.
        epoch: u64,
    },
    /// The configured bound on the clock rate error is too high for leases.
    #[error("clock rate error of {ppm} ppm is too high for leases; use at most {most}")]
    RateError {
        /// The configured bound, in parts per million.
        ppm: u32,
        /// The highest valid bound, in parts per million.
        most: u32,
    },
}

/// The fencing token of a lease. Later holders of the lease have higher tokens.
///
/// A store can use the token to reject writes of a process that no longer holds its lease. The
/// store remembers the highest token that it has seen, and rejects writes with lower tokens.
///
/// In two cases, the order of the tokens depends on accurate wall clocks:
/// * A voter was restarted or replaced after it granted the earlier lease. The later token is still
///   higher if wall clocks differ by less than the duration of a lease.
/// * The child is created again more than ten minutes after its end. Voters have then forgotten it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct FencingToken(u64);

impl FencingToken {
    /// Creates a token from its number.
    pub const fn from_u64(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number of the token. Higher tokens have higher numbers.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;
    use crate::testing::network::id;

    fn voters(count: usize) -> Voters {
        Voters::new((0..count).map(id))
    }

    #[test]
    fn majority_is_more_than_half_the_voters() {
        assert_eq!(
            [1, 2, 3, 4, 5, 6, 7].map(|count| voters(count).majority()),
            [1, 2, 2, 3, 3, 4, 4]
        );
    }

    #[test]
    fn promise_outlasts_lease_despite_clock_rate_errors() {
        for rate_error_ppm in [0, 1, 10_000, 30_000, 100_000] {
            for lease_us in [200_000_u64, 999_999, 5_000_000, 3_600_000_000] {
                let lease = Duration::from_micros(lease_us);
                let promise = Voters { lease, rate_error_ppm, ..voters(3) }.promise();
                let slow = u128::from(MILLION - rate_error_ppm);
                let fast = u128::from(MILLION + rate_error_ppm);
                // A voter's promise to refuse other nodes must outlast the lease. In the worst
                // case, the voter's clock runs fast and the lease holder's clock runs slow. On an
                // exact clock, the promise then lasts `promise / fast`, and the lease lasts
                // `lease / slow`.
                assert!(
                    promise.as_micros() * slow > lease.as_micros() * fast,
                    "{rate_error_ppm} {lease:?} {promise:?}"
                );
            }
        }
        assert_eq!(voters(3).promise().as_millis(), 5_101);
    }

    #[test]
    fn invalid_voters_are_rejected() {
        assert_eq!(Voters::new([0, 0, 0, 1].map(id)), voters(2), "a voter counts once");
        assert_eq!(voters(1).check(), Ok(()));
        assert_eq!(voters(VOTERS_MAX).check(), Ok(()));
        let refusal = |voters: Voters| voters.check().unwrap_err().to_string();
        assert_eq!(refusal(voters(0)), "0 voters configured; use 1 to 7, preferably 3 or 5");
        assert_eq!(refusal(voters(8)), "8 voters configured; use 1 to 7, preferably 3 or 5");
        let ms = Duration::from_millis;
        for lease in [Duration::ZERO, ms(199), ms(3_601_000), Duration::MAX] {
            let refusal = refusal(Voters { lease, ..voters(3) });
            assert!(refusal.contains("is out of range: use 200ms to 3600s"), "{refusal}");
        }
        let refusal = refusal(Voters { rate_error_ppm: 100_001, ..voters(3) });
        assert!(refusal.contains("of 100001 ppm"), "{refusal}");
    }
}
