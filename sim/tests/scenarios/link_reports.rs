//! How nodes report broken links between members that are all alive.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::Link;
use ordu_core::{LinkView, MemberStatus};
use ordu_sim::{Host, N1, N2, N3, N4, World, seeds};

use crate::LONG;

const ALL: [Host; 4] = [N1, N2, N3, N4];

/// An upper bound on the time until all nodes report a broken link: half of the failure timeout,
/// and two heartbeats.
const DETECTION_MAX: Duration = Duration::from_millis(2_600);

/// Returns the links that `host` reports as broken, as pairs of observer and subject.
fn broken_links(world: &mut World, host: Host) -> BTreeSet<(String, String)> {
    let broken = world.links(host).into_iter().filter(|link| link.broken);
    broken.map(|link| (link.observer.to_string(), link.subject.to_string())).collect()
}

/// Returns the names of links, as pairs of observer and subject.
fn link_names<const N: usize>(links: [(Host, Host); N]) -> BTreeSet<(String, String)> {
    links.into_iter().map(|(by, of)| (by.to_string(), of.to_string())).collect()
}

fn find_link(world: &mut World, host: Host, by: Host, of: Host) -> LinkView {
    let is_it = |link: &LinkView| link.observer == by.id() && link.subject == of.id();
    world.links(host).into_iter().find(is_it).expect("both are members")
}

/// In a healthy cluster every node has a recent report for each pair of members, and lists no
/// broken link.
#[test]
fn every_node_has_recent_reports_of_all_links() {
    for seed in seeds(10) {
        let mut world = World::builder(seed, 4).joined();
        world.run_for(LONG);
        for host in ALL {
            let links = world.links(host);
            assert_eq!(links.len(), 12, "{host}, seed {seed}");
            for link in links {
                let age = link.silence + link.age;
                assert!(age < Duration::from_millis(1_200), "{link}, seed {seed}");
                assert_eq!(link.session, Link::Open, "{link}, seed {seed}");
                assert!(link.observer != host.id() || link.age.is_zero(), "{link}, seed {seed}");
                assert!(!link.broken, "{link}, seed {seed}");
            }
        }
    }
}

/// All four nodes report exactly the broken link, both before and after its session ends. No member
/// is declared down.
#[test]
fn all_nodes_report_link_broken_one_way() {
    for seed in seeds(10) {
        let mut world = World::builder(seed, 4).joined();
        world.run_for(LONG);
        world.cut_one_way(N2, N3);
        let cut = world.now();
        world.run_for(DETECTION_MAX);
        while world.now().since(cut) < Duration::from_secs(60) {
            for host in ALL {
                let expected = link_names([(N3, N2)]);
                assert_eq!(broken_links(&mut world, host), expected, "{host}, seed {seed}");
                let line = find_link(&mut world, host, N3, N2).to_string();
                assert!(line.starts_with("n3 receives nothing from n2: silent for "), "{line}");
                for of in ALL {
                    assert_ne!(world.status(host, of), Some(MemberStatus::Down), "seed {seed}");
                }
            }
            world.run_for(Duration::from_millis(700));
        }
        // The last report from n3 to n2 is old. The other nodes receive new reports all the time.
        let link = find_link(&mut world, N2, N3, N2);
        assert!(Duration::from_secs(50) < link.age, "seed {seed}");
        let link = find_link(&mut world, N1, N3, N2);
        assert!(link.age < Duration::from_secs(1), "{link}, seed {seed}");
        assert!(Duration::from_secs(55) < link.silence, "{link}, seed {seed}");
        assert_eq!(link.session, Link::Closed, "seed {seed}");

        world.heal();
        world.run_for(LONG);
        for host in ALL {
            assert_eq!(broken_links(&mut world, host), link_names([]), "{host}, seed {seed}");
        }
    }
}

/// Nodes that reach both ends report both directions. Each end reports only that it receives
/// nothing from the other.
#[test]
fn broken_link_is_reported_in_both_directions() {
    for seed in seeds(10) {
        let mut world = World::builder(seed, 4).joined();
        world.run_for(LONG);
        world.cut_link(N2, N3);
        for pause in [DETECTION_MAX, LONG, LONG] {
            world.run_for(pause);
            for host in [N1, N4] {
                let both = link_names([(N2, N3), (N3, N2)]);
                assert_eq!(broken_links(&mut world, host), both, "{host}, seed {seed}");
            }
            assert_eq!(broken_links(&mut world, N2), link_names([(N2, N3)]), "seed {seed}");
            assert_eq!(broken_links(&mut world, N3), link_names([(N3, N2)]), "seed {seed}");
        }
    }
}

/// Two halves of a cluster are connected through one member. It reports the four broken links in
/// both directions, and no member is declared down.
#[test]
fn bridge_node_reports_all_broken_links() {
    for seed in seeds(5) {
        let mut world = World::builder(seed, 5).joined();
        world.run_for(LONG);
        let bridge = ordu_sim::N5;
        for left in [N1, N2] {
            for right in [N3, N4] {
                world.cut_link(left, right);
            }
        }
        world.run_for(LONG);
        let mut missing = BTreeSet::new();
        for left in [N1, N2] {
            for right in [N3, N4] {
                missing.extend(link_names([(left, right), (right, left)]));
            }
        }
        assert_eq!(broken_links(&mut world, bridge), missing, "seed {seed}");
        for host in ALL {
            assert!(broken_links(&mut world, host).is_subset(&missing), "{host}, seed {seed}");
            assert_eq!(world.members(host).len(), 5, "seed {seed}");
            assert_eq!(world.status(bridge, host), Some(MemberStatus::Alive), "seed {seed}");
        }
    }
}

/// A stopped member is not reported as a broken link, neither before nor after it is declared down.
#[test]
fn stopped_member_is_not_a_broken_link() {
    for seed in seeds(10) {
        let mut world = World::builder(seed, 4).joined();
        world.run_for(LONG);
        world.crash_machine(N4);
        for _ in 0..16 {
            world.run_for(Duration::from_millis(500));
            for host in [N1, N2, N3] {
                let broken = broken_links(&mut world, host);
                let is_fresh = world.status(host, N4) == Some(MemberStatus::Alive);
                assert!(is_fresh || broken.is_empty(), "{broken:?}, seed {seed}");
            }
        }
        for host in [N1, N2, N3] {
            let links = world.links(host);
            assert_eq!(links.len(), 6, "{links:?}, seed {seed}");
        }
    }
}
