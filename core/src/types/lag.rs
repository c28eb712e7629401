//! How far a node is behind with the messages of its peers.
//!
//! A node that is behind misses heartbeats and answers that have long arrived. Each accusation and
//! each repeated request would add to its work, and to that of its peers. Such an overload outlasts
//! its cause; see Bronson et al., "Metastable Failures in Distributed Systems", HotOS '21.

use core::time::Duration;

/// The last [`Input::Lag`](crate::Input::Lag).
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "flight", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Lag(Duration);

impl Lag {
    pub(crate) fn new(wait: Duration) -> Self {
        Self(wait)
    }

    /// Returns the delay of a message that a peer sends by itself.
    pub(crate) fn one_way(self) -> Duration {
        self.0
    }

    /// Returns the delay of an answer, if the peer is as far behind as this node.
    pub(crate) fn round_trip(self) -> Duration {
        self.0.saturating_mul(2)
    }
}
