//! The cluster with which a run begins, and the state in which it ends.

use serde::{Deserialize, Serialize};

use crate::base::host::Host;
use crate::base::network::Network;
use crate::plan::tuning::Tuning;

/// The number of zones. The machines of a run are assigned to them in turn.
pub const ZONES: u16 = 2;

/// The key of the label that contains a machine's zone.
pub const ZONE: &str = "zone";

/// Returns the key and the value of the label with the zone of `host`.
pub fn zone_label(host: Host) -> (&'static str, String) {
    (ZONE, (host.number() % ZONES).to_string())
}

/// The cluster of a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Setup {
    /// The number of machines.
    pub(crate) hosts: u16,
    /// The behaviour of all links, once the cluster has formed.
    pub(crate) network: Network,
    /// The configuration of every node.
    pub(crate) tuning: Tuning,
    /// Whether random faults last about as long as one of the timeouts in `tuning`.
    pub(crate) has_edge_timing: bool,
}

impl Setup {
    /// Returns `hosts` machines on a LAN, with the default configuration.
    pub(crate) fn usual(hosts: u16) -> Self {
        Self { hosts, network: Network::lan(), tuning: Tuning::usual(), has_edge_timing: false }
    }
}

/// The state of the cluster after the faults.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Ending {
    /// The machines that recover from all faults, and must converge.
    pub core: Vec<Host>,
    /// The state of the other machines.
    pub others: Fate,
}

impl Ending {
    /// Returns the ending in which all `hosts` machines recover.
    pub fn heal_all(hosts: u16) -> Self {
        Self { core: (1..=hosts).map(Host::new).collect(), others: Fate::Heal }
    }
}

/// What happens after the faults to the machines that are not in `Ending::core`.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Fate {
    /// They recover, too, but stopped nodes stay down.
    Heal,
    /// They stay down.
    Crash,
    /// They stay partitioned.
    Cut,
    /// They recover, but each has one link that keeps failing and recovering.
    Flap,
}
