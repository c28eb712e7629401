//! Network partitions of many shapes, as sets of cut links.

use serde::{Deserialize, Serialize};

use crate::base::host::Host;

/// A network partition: which machines reach which.
///
/// The machines form a circle in the order of their numbers, so the last and the first are
/// neighbours.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Topology {
    /// No message passes between the two sides. Machines on neither side reach all others.
    Split {
        /// The machines on one side.
        left: Vec<Host>,
        /// The machines on the other side.
        right: Vec<Host>,
    },
    /// No machine reaches another.
    Isolated,
    /// The bridge reaches all machines. The others form two halves, which do not reach each other;
    /// the lower half has the lower numbers, and one machine less if their count is odd.
    Bridge {
        /// The machine between the halves.
        bridge: Host,
    },
    /// Each machine reaches only its two neighbours.
    Ring,
    /// Like [`Ring`](Self::Ring), without the link between the first and the last machine.
    Line,
    /// Each machine reaches only the centre, and the centre reaches all.
    Star {
        /// The machine with a link to each other one.
        centre: Host,
    },
    /// Each machine receives messages from a majority that includes itself, but every machine hears
    /// a different majority.
    ///
    /// A machine's majority consists of its nearest neighbours on the circle. If the majority has
    /// an even size, it has one more machine before the receiver than after it. With two machines
    /// or fewer, no link is cut.
    ///
    /// Source: the partition of the same name in Jepsen.
    MajoritiesRing,
    /// One link is cut.
    BrokenLink {
        /// One end of the link.
        a: Host,
        /// The other end.
        b: Host,
    },
    /// No message passes from one side to the other; the opposite direction works.
    OneWay {
        /// The machines whose messages are lost.
        from: Vec<Host>,
        /// The machines that do not receive these messages.
        to: Vec<Host>,
    },
}

impl Topology {
    /// Returns the directed links that are cut among the machines `n1` to `n{hosts}`, sorted and
    /// without duplicates. Machines beyond these are ignored.
    pub fn cuts(&self, hosts: u16) -> Vec<(Host, Host)> {
        let all = || (1..=hosts).map(Host::new);
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        pairs.filter(|&(from, to)| from != to && self.is_cut(from, to, hosts)).collect()
    }

    fn is_cut(&self, from: Host, to: Host, hosts: u16) -> bool {
        match self {
            Self::Split { left, right } => {
                let crosses = |from, to| left.contains(from) && right.contains(to);
                crosses(&from, &to) || crosses(&to, &from)
            }
            Self::Isolated => true,
            Self::Bridge { bridge } => {
                let is_low = |host: Host| {
                    let before = host.number() - u16::from(*bridge < host);
                    before <= (hosts - u16::from(bridge.number() <= hosts)) / 2
                };
                from != *bridge && to != *bridge && is_low(from) != is_low(to)
            }
            Self::Ring => steps_between(from, to, hosts) > 1 && steps_between(to, from, hosts) > 1,
            Self::Line => from.number().abs_diff(to.number()) > 1,
            Self::Star { centre } => from != *centre && to != *centre,
            Self::MajoritiesRing => {
                let heard_before = (hosts / 2).div_ceil(2);
                let heard_after = hosts / 2 - heard_before;
                let is_heard = steps_between(from, to, hosts) <= heard_before
                    || steps_between(to, from, hosts) <= heard_after;
                2 < hosts && !is_heard
            }
            Self::BrokenLink { a, b } => (from, to) == (*a, *b) || (from, to) == (*b, *a),
            Self::OneWay { from: silent, to: deaf } => silent.contains(&from) && deaf.contains(&to),
        }
    }
}

/// Returns the number of steps from `from` forward to `to` on a ring of `hosts` machines.
fn steps_between(from: Host, to: Host, hosts: u16) -> u16 {
    let from = u32::from(from.number());
    let to = u32::from(to.number());
    let steps = (to + u32::from(hosts) - from) % u32::from(hosts);
    u16::try_from(steps).expect("fewer steps than machines")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{N1, N2, N3, N4, N5};

    /// Each word lists the other machines that reach one machine, from `n1` on.
    #[test]
    fn topologies_cut_the_documented_links() {
        for (topology, expected) in [
            (Topology::Split { left: vec![N1, N5], right: vec![N2, N3] }, "4 34 24 123"),
            (Topology::Isolated, "  "),
            (Topology::Bridge { bridge: N2 }, "2 134 24 23"),
            (Topology::Bridge { bridge: N3 }, "23 13 1245 35 34"),
            (Topology::Ring, "24 13 24 13"),
            (Topology::Line, "2 13 24 3"),
            (Topology::Star { centre: N2 }, "2 134 2 2"),
            (Topology::MajoritiesRing, "2 1"),
            (Topology::MajoritiesRing, "3 1 2"),
            (Topology::MajoritiesRing, "24 13 24 13"),
            (Topology::MajoritiesRing, "25 13 24 35 14"),
            (Topology::MajoritiesRing, "256 136 124 235 346 145"),
            (Topology::MajoritiesRing, "267 137 124 235 346 457 156"),
            (Topology::BrokenLink { a: N3, b: N1 }, "2 13 2"),
            (Topology::BrokenLink { a: N4, b: N1 }, "23 13 12"),
            (Topology::OneWay { from: vec![N1, N2], to: vec![N2, N3] }, "23 3 "),
        ] {
            let hosts = expected.split(' ').count() as u16;
            let cuts = topology.cuts(hosts);
            assert!(cuts.is_sorted_by(|a, b| a < b), "{topology:?}: {cuts:?}");
            let senders = |to| {
                let is_heard =
                    |from: &u16| *from != to && !cuts.contains(&(Host::new(*from), Host::new(to)));
                (1..=hosts).filter(is_heard).map(|from| from.to_string()).collect::<String>()
            };
            assert_eq!(
                Vec::from_iter((1..=hosts).map(senders)).join(" "),
                expected,
                "{topology:?}"
            );
        }
    }

    #[test]
    fn topology_survives_serialization() {
        let topologies = vec![
            Topology::Split { left: vec![N1], right: vec![N2, N3] },
            Topology::Isolated,
            Topology::Bridge { bridge: N2 },
            Topology::Ring,
            Topology::Line,
            Topology::Star { centre: N4 },
            Topology::MajoritiesRing,
            Topology::BrokenLink { a: N1, b: N5 },
            Topology::OneWay { from: vec![N2, N1], to: vec![] },
        ];
        let text = serde_json::to_string(&topologies).unwrap();
        assert_eq!(serde_json::from_str::<Vec<Topology>>(&text).unwrap(), topologies);
    }
}
