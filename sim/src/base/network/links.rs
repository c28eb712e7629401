//! The settings and the cuts of all links of a simulation.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::host::Host;
use crate::base::network::Network;

/// All links of a simulation.
///
/// Invariant: `cuts` counts the active cuts of each direction of a link. A direction that is not
/// cut has no entry.
#[derive(Clone, Debug)]
pub struct Links {
    default_network: Network,
    overrides: BTreeMap<(Host, Host), Network>,
    cuts: BTreeMap<(Host, Host), u32>,
    /// The extra delay of bulk frames compared with control frames, for each direction of a link.
    bulk_lags: BTreeMap<(Host, Host), Duration>,
    /// Two machines that are further apart than the others. That is no fault, and never ends.
    far_apart: Option<(Host, Host)>,
}

impl Links {
    /// Returns links without cuts, which all behave like `default_network`.
    pub fn new(default_network: Network) -> Self {
        Self {
            default_network,
            overrides: BTreeMap::new(),
            cuts: BTreeMap::new(),
            bulk_lags: BTreeMap::new(),
            far_apart: None,
        }
    }

    /// Sets the behaviour of all links.
    pub fn set_all(&mut self, network: Network) {
        self.overrides.clear();
        self.default_network = network;
    }

    /// Sets the behaviour of the direction from `from` to `to`.
    pub fn set(&mut self, from: Host, to: Host, network: &Network) {
        self.overrides.insert((from, to), network.clone());
    }

    /// Sets the extra delay of bulk frames from `from` to `to`.
    pub fn set_bulk_lag(&mut self, from: Host, to: Host, lag: Duration) {
        self.bulk_lags.insert((from, to), lag);
    }

    /// Returns the extra delay of bulk frames from `from` to `to`.
    pub fn bulk_lag(&self, from: Host, to: Host) -> Duration {
        self.bulk_lags.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Makes the link between two machines longer than a detour through a third one, as between
    /// two zones.
    pub fn set_far_apart(&mut self, hosts: (Host, Host)) {
        self.far_apart = Some(hosts);
    }

    /// Returns the extra delay of all frames between `from` and `to`.
    pub fn distance(&self, from: Host, to: Host) -> Duration {
        let is_far = self.far_apart.is_some_and(|far| far == (from, to) || far == (to, from));
        if is_far { Duration::from_millis(4) } else { Duration::ZERO }
    }

    /// Cuts the direction from `from` to `to`. Each cut must be removed separately.
    pub fn cut(&mut self, from: Host, to: Host) {
        *self.cuts.entry((from, to)).or_default() += 1;
    }

    /// Removes one cut of the direction from `from` to `to`, if there is one.
    pub fn remove_cut(&mut self, from: Host, to: Host) {
        let Some(cuts) = self.cuts.get_mut(&(from, to)) else { return };
        assert!(*cuts > 0, "a direction without cuts has no entry");
        *cuts -= 1;
        if *cuts == 0 {
            self.cuts.remove(&(from, to));
        }
    }

    /// Removes all cuts between `a` and `b`, in both directions.
    pub fn remove_cuts(&mut self, a: Host, b: Host) {
        self.cuts.remove(&(a, b));
        self.cuts.remove(&(b, a));
    }

    /// Removes the cuts of all links.
    pub fn remove_all_cuts(&mut self) {
        self.cuts.clear();
    }

    /// Returns whether the direction from `from` to `to` is cut.
    pub fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.contains_key(&(from, to))
    }

    /// Returns whether `a` and `b` can open a session, which needs both directions.
    pub fn can_connect(&self, a: Host, b: Host) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a)
    }

    /// Returns the behaviour of the direction from `from` to `to`.
    pub fn network(&self, from: Host, to: Host) -> &Network {
        self.overrides.get(&(from, to)).unwrap_or(&self.default_network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{N1, N2, N3};

    #[test]
    fn one_way_cut_affects_one_direction() {
        let mut links = Links::new(Network::lan());
        links.cut(N1, N2);
        assert!(links.is_cut(N1, N2));
        assert!(!links.is_cut(N2, N1));
        assert!(!links.can_connect(N2, N1));
        assert!(links.can_connect(N1, N3));

        links.remove_cuts(N2, N1);
        assert!(links.can_connect(N1, N2));
    }

    #[test]
    fn link_cut_twice_needs_both_cuts_removed() {
        let mut links = Links::new(Network::lan());
        links.cut(N1, N2);
        links.cut(N1, N2);
        links.remove_cut(N2, N1);
        links.remove_cut(N1, N2);
        assert!(links.is_cut(N1, N2), "one cut is left");
        links.remove_cut(N1, N2);
        assert!(links.can_connect(N1, N2));

        // Removing a cut that does not exist has no effect on the next cut.
        links.remove_cut(N1, N2);
        links.cut(N1, N2);
        assert!(links.is_cut(N1, N2));

        links.cut(N1, N2);
        links.remove_cuts(N1, N2);
        assert!(links.can_connect(N1, N2), "all cuts are removed at once");
        links.cut(N1, N3);
        links.cut(N1, N3);
        links.remove_all_cuts();
        assert!(links.can_connect(N1, N3));
    }

    #[test]
    fn each_direction_has_its_own_settings() {
        let mut links = Links::new(Network::lan());
        links.set(N1, N2, &Network::wild());
        assert_eq!(*links.network(N1, N2), Network::wild());
        assert_eq!(*links.network(N2, N1), Network::lan());
        links.set_all(Network::lossy());
        assert_eq!(*links.network(N1, N2), Network::lossy());
    }
}
