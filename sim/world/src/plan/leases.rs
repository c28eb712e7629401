//! The settings of leases in a plan.

use std::time::Duration;

use ordu_core::Voters;
use ordu_sim::Host;
use serde::{Deserialize, Serialize};

/// The leases that the children of a run need.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Leases {
    /// The number of voters, counted from the first machine.
    pub voters: u16,
    /// [`Voters::lease`].
    pub lease_ms: u64,
    /// [`Voters::rate_error_ppm`].
    pub rate_error_ppm: u32,
    /// How long a voter takes to persist a vote.
    #[serde(default = "disk_ms")]
    pub disk_ms: u64,
}

impl Leases {
    /// Returns the defaults, with three voters.
    pub(crate) const fn usual() -> Self {
        Self { voters: 3, lease_ms: 5_000, rate_error_ppm: 10_000, disk_ms: disk_ms() }
    }

    pub(crate) fn voters(self) -> Voters {
        let nodes = (1..=self.voters).map(|number| Host::new(number).id());
        let lease = Duration::from_millis(self.lease_ms);
        Voters { lease, rate_error_ppm: self.rate_error_ppm, ..Voters::new(nodes) }
    }
}

/// Returns the default for plans saved before disks could be slow.
const fn disk_ms() -> u64 {
    10
}
