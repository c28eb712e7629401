//! How nodes report broken links between members that are all alive.

use ordu_core::{LinkStatus, LinkView};

use crate::*;

const ALL: [Host; 4] = [N1, N2, N3, N4];

/// An upper bound on the time until all nodes report a broken link: half of the failure timeout,
/// and two heartbeats.
const DETECTION_MAX: Duration = millis(2_600);

/// Returns the links that `host` reports as broken, as pairs of observer and subject.
fn broken_links(world: &World, host: Host) -> BTreeSet<(Host, Host)> {
    let broken = world.links(host).into_iter().filter(|link| link.broken);
    let host_of = |node| Host::of(&node).expect("every node has a machine");
    broken.map(|link| (host_of(link.observer), host_of(link.subject))).collect()
}

fn find_link(world: &World, host: Host, by: Host, of: Host) -> LinkView {
    let is_it = |link: &LinkView| link.observer == by.id() && link.subject == of.id();
    world.links(host).into_iter().find(is_it).expect("both are members")
}

/// All four nodes report exactly the broken link, both before and after its session ends. No member
/// is declared down.
#[test]
fn all_nodes_report_link_broken_one_way() {
    for mut world in clusters(10, 4) {
        world.run_for(LONG);
        world.cut_one_way(N2, N3);
        let cut = world.now();
        world.run_for(DETECTION_MAX);
        while world.now().since(cut) < secs(60) {
            for host in ALL {
                assert_eq!(broken_links(&world, host), [(N3, N2)].into(), "{host}");
                let line = find_link(&world, host, N3, N2).to_string();
                assert!(line.starts_with("n3 receives nothing from n2: silent for "), "{line}");
                for of in ALL {
                    assert_ne!(world.status(host, of), Some(MemberStatus::Down));
                }
            }
            world.run_for(millis(700));
        }
        // The last report from n3 to n2 is old. The other nodes receive new reports all the time.
        let link = find_link(&world, N2, N3, N2);
        assert!(secs(50) < link.age);
        let link = find_link(&world, N1, N3, N2);
        assert!(link.age < secs(1), "{link}");
        assert!(secs(55) < link.silence, "{link}");
        assert_eq!(link.session, LinkStatus::Closed);

        world.heal();
        world.run_for(LONG);
        for host in ALL {
            assert_eq!(broken_links(&world, host), BTreeSet::from([]), "{host}");
        }
    }
}

/// Nodes that reach both ends report both directions. Each end reports only that it receives
/// nothing from the other.
#[test]
fn broken_link_is_reported_in_both_directions() {
    for mut world in clusters(10, 4) {
        world.run_for(LONG);
        world.cut_link(N2, N3);
        for pause in [DETECTION_MAX, LONG, LONG] {
            world.run_for(pause);
            for host in [N1, N4] {
                let both = BTreeSet::from([(N2, N3), (N3, N2)]);
                assert_eq!(broken_links(&world, host), both, "{host}");
            }
            assert_eq!(broken_links(&world, N2), BTreeSet::from([(N2, N3)]));
            assert_eq!(broken_links(&world, N3), BTreeSet::from([(N3, N2)]));
        }
    }
}

/// A stopped member is not reported as a broken link, neither before nor after it is declared down.
#[test]
fn stopped_member_is_not_a_broken_link() {
    for mut world in clusters(10, 4) {
        world.run_for(LONG);
        world.crash_machine(N4);
        for _ in 0..16 {
            world.run_for(millis(500));
            for host in [N1, N2, N3] {
                let broken = broken_links(&world, host);
                let is_fresh = world.status(host, N4) == Some(MemberStatus::Alive);
                assert!(is_fresh || broken.is_empty(), "{broken:?}");
            }
        }
        for host in [N1, N2, N3] {
            let links = world.links(host);
            assert_eq!(links.len(), 6, "{links:?}");
        }
    }
}
