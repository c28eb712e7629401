//! The times in which a part of the cluster was faulty.

use ordu_core::Time;

use crate::base::host::Host;

/// One fault of a machine, or of something that all machines share.
#[derive(Clone)]
pub(super) struct Outage {
    /// `None` if the fault concerns all machines.
    pub(super) host: Option<Host>,
    pub(super) sort: Sort,
    pub(super) label: String,
    pub(super) from: Time,
    /// `None` if the fault lasts until the end of the run.
    pub(super) to: Option<Time>,
}

/// What is faulty. A machine has at most one outage of each sort at a time.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Sort {
    CutOff,
    Frozen,
    Down,
    Clock,
    Lag,
    Network,
    Services,
    /// The links of a machine to servers, users or fakes.
    Outside,
    Store,
}

impl Outage {
    /// Ends the current outage of `part` unless it has `label`, and begins one with that label.
    pub(super) fn record(
        outages: &mut Vec<Self>,
        now: Time,
        part: (Option<Host>, Sort),
        label: Option<String>,
    ) {
        let (host, sort) = part;
        let current = outages.iter_mut().rfind(|it| (it.host, it.sort) == part && it.to.is_none());
        if current.as_ref().map(|current| &current.label) == label.as_ref() {
            return;
        }
        if let Some(current) = current {
            current.to = Some(now);
        }
        outages.extend(label.map(|label| Self { host, sort, label, from: now, to: None }));
    }
}

/// Returns for each of `hosts` the machines that it is cut off from, if it is on the smaller side.
///
/// A cut has two ends, but shading both would cover the whole picture. So the best connected
/// machine stands for the rest of the cluster.
pub(super) fn cut_off(hosts: &[Host], is_cut: impl Fn(Host, Host) -> bool) -> Vec<Option<String>> {
    let lost_by = |host: Host| {
        let is_lost = |other: &Host| is_cut(host, *other) || is_cut(*other, host);
        Vec::from_iter(hosts.iter().copied().filter(is_lost))
    };
    let best = hosts.iter().rev().map(|host| lost_by(*host)).min_by_key(Vec::len);
    let outside = best.unwrap_or_default();
    let label = |host: &Host| {
        let lost = Vec::from_iter(lost_by(*host).into_iter().map(String::from));
        let is_shown = !lost.is_empty() && (outside.is_empty() || outside.contains(host));
        is_shown.then(|| format!("cut off from {}", lost.join(", ")))
    };
    hosts.iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::host::{N1, N2, N3};
    use crate::base::network::topology::Topology;

    #[test]
    fn smaller_side_of_a_split_and_both_ends_of_a_broken_link_are_cut_off() {
        let labels = |topology: Topology| {
            let cuts = topology.cuts(3);
            let labels = cut_off(&[N1, N2, N3], |from, to| cuts.contains(&(from, to)));
            Vec::from_iter(labels.into_iter().map(Option::unwrap_or_default))
        };
        let split = Topology::Split { left: vec![N1, N3], right: vec![N2] };
        assert_eq!(labels(split), ["", "cut off from n1, n3", ""]);
        let link = Topology::BrokenLink { a: N1, b: N3 };
        assert_eq!(labels(link), ["cut off from n3", "", "cut off from n1"]);
    }
}
