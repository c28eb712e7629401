//! The settings and the cuts of all links of a world.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::Time;

use crate::base::host::Host;
use crate::base::network::Network;

/// All links of a world.
///
/// Invariant: `cuts` contains the number of cuts of a direction, and has no entry for one without
/// cuts.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    default_network: Network,
    overrides: BTreeMap<(Host, Host), Network>,
    cuts: BTreeMap<(Host, Host), u32>,
}

impl Links {
    pub(crate) fn new(default_network: Network) -> Self {
        Self { default_network, overrides: BTreeMap::new(), cuts: BTreeMap::new() }
    }

    pub(crate) fn set_all(&mut self, network: Network) {
        self.overrides.clear();
        self.default_network = network;
    }

    pub(crate) fn set(&mut self, from: Host, to: Host, network: &Network) {
        self.overrides.insert((from, to), network.clone());
    }

    /// Cuts the direction from `from` to `to`. Each cut must be removed separately.
    pub(crate) fn cut(&mut self, from: Host, to: Host) {
        *self.cuts.entry((from, to)).or_default() += 1;
    }

    /// Removes one cut of the direction from `from` to `to`, if there is one.
    pub(crate) fn remove_cut(&mut self, from: Host, to: Host) {
        let Some(cuts) = self.cuts.get_mut(&(from, to)) else { return };
        assert!(*cuts > 0, "a direction without cuts has no entry");
        *cuts -= 1;
        if *cuts == 0 {
            self.cuts.remove(&(from, to));
        }
    }

    /// Removes all cuts between `a` and `b`, in both directions.
    pub(crate) fn remove_cuts(&mut self, a: Host, b: Host) {
        self.cuts.remove(&(a, b));
        self.cuts.remove(&(b, a));
    }

    pub(crate) fn remove_all_cuts(&mut self) {
        self.cuts.clear();
    }

    pub(crate) fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.contains_key(&(from, to))
    }

    /// Returns whether `a` and `b` can open a session, which needs both directions.
    pub(crate) fn can_connect(&self, a: Host, b: Host) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a)
    }

    pub(crate) fn network(&self, from: Host, to: Host) -> &Network {
        self.overrides.get(&(from, to)).unwrap_or(&self.default_network)
    }
}

/// Returns the arrival time of a frame on an ordered link, after a frame that arrives at `last`.
pub(crate) fn after(last: Time, arrival: Time) -> Time {
    arrival.max(last + Duration::from_micros(1))
}
