//! Where children run: their needs, the capacity of nodes, and the minimum of members.

use ordu_core::placement::{Exclusion, Requirement};
use ordu_core::{ChildError, NodeId, StartDelay};

use crate::*;

pub(crate) fn with_zones(builder: WorldBuilder) -> WorldBuilder {
    builder.configure(|host, config| {
        config.labels.insert("zone", zone(host)).expect("the label is valid");
    })
}

pub(crate) fn zone(host: Host) -> &'static str {
    if [N1, N2].contains(&host) { "a" } else { "b" }
}

fn in_zone(value: &str) -> Requirement {
    Requirement::Label { key: "zone".into(), value: value.into() }
}

/// Starts a child that no member can run. Returns it with the reason of each member, in order.
#[track_caller]
fn start_unplaceable(
    world: &mut World,
    host: Host,
    spec: ChildSpec,
) -> (ChildId, Vec<(NodeId, Exclusion)>) {
    let result = world.start_child(host, spec);
    let Err(StartChildError::NoEligibleMember { child, mut members }) = result else {
        panic!("unexpected reply: {result:?}")
    };
    members.sort_by(|a, b| a.0.cmp(&b.0));
    (child, members)
}

/// The label also restricts a failover. Without a node that has it, the child does not run.
#[test]
fn child_runs_only_on_nodes_with_label() {
    for mut world in clusters_with(5, 4, with_zones) {
        let start = |world: &mut World, need: Requirement| -> Vec<ChildId> {
            let spec = ChildSpec { needs: vec![need], ..spec("ok") };
            let started = (0..20).map(|_| world.start_child(N3, spec.clone()));
            started.map(|started| started.unwrap().child).collect()
        };
        let inside = start(&mut world, in_zone("a"));
        let outside =
            start(&mut world, Requirement::NoLabel { key: "zone".into(), value: "a".into() });
        assert_eq!(homes(&world, &inside), [N1, N2].into());
        assert_eq!(homes(&world, &outside), [N3, N4].into());

        lose(&mut world, N1);
        assert_eq!(homes(&world, &inside), [N2].into());
        lose(&mut world, N2);
        assert!(inside.iter().all(|&child| world.running_child(child).is_empty()));
        world.assert_converged();

        world.start(N1);
        world.run_until_converged(LONG);
        assert_eq!(world.members(N3)[&N1.id()].labels.value("zone"), Some("a"));
        assert_eq!(homes(&world, &inside), [N1].into());
        assert_eq!(homes(&world, &outside), [N3, N4].into());
    }
}

/// A start that no member can carry out fails at its deadline, with the reason for each member. The
/// child is kept, and starts once a member can run it.
///
/// Covers B132 in `tests/BEHAVIOURS.md`.
#[test]
fn unplaceable_child_is_kept_and_explained() {
    let adapt = |builder| with_zones(builder).absent(N3).unsupported(N2, "echo");
    for mut world in clusters_with(5, 3, adapt) {
        let spec = ChildSpec { needs: [in_zone("b")].into(), ..spec("echo") };
        let before = world.now();
        let (child, members) = start_unplaceable(&mut world, N1, spec);
        assert!(secs(1) < world.now().since(before));
        let expected =
            [(N1.id(), Exclusion::Requirement(in_zone("b"))), (N2.id(), Exclusion::Kind)];
        assert_eq!(members, expected);
        let explained = world.explain(N2, child).unwrap();
        assert_eq!((explained.owner, explained.candidates.len()), (None, 2));

        world.start(N3);
        world.run_until_converged(LONG);
        assert_eq!(home(&world, child), N3);
        let unknown = ChildId::from_bytes([7; 16]);
        let error = ChildError::Unknown { child: unknown };
        assert_eq!(world.explain(N1, unknown), Err(error));
    }
}

/// A node without code for a kind gets no children of that kind, even if it receives the request.
/// One event reports that no member supports the kind of a child any more. Requests for that child,
/// or for another of its kind, then fail at once.
///
/// Covers B146 in `tests/BEHAVIOURS.md`.
#[test]
fn child_of_unsupported_kind_is_reported() {
    let only_on_n3 =
        |builder: WorldBuilder| builder.unsupported(N1, "echo").unsupported(N2, "echo");
    for mut world in clusters_with(6, 3, only_on_n3) {
        let host = if world.seed() % 2 == 0 { N1 } else { N3 };
        let child = world.start_child(host, named("echo", "it")).unwrap().child;
        assert_eq!(home(&world, child), N3);
        world.run_until_converged(CONVERGENCE);
        lose(&mut world, N3);
        let obstacle = Some(Exclusion::Kind);
        let stranded = Event::ChildStranded { child, kind: "echo".into(), obstacle };
        assert_eq!(count_events(&world, |event| *event == stranded), 1);
        assert_eq!(world.node(N1).unwrap().stranded(scope()), [child]);

        let before = world.now();
        assert_eq!(start_unplaceable(&mut world, N2, named("echo", "it")).0, child);
        let refused = StartChildError::UnknownKind { kind: "echo".into() };
        assert_eq!(world.start_child(N1, spec("echo")), Err(refused));
        assert_eq!(world.now(), before);

        world.start(N3);
        world.run_until_converged(LONG);
        assert_eq!(home(&world, child), N3);
    }
}

/// Gives n1 room for `first` children, and each other node room for `other`.
fn with_capacity(builder: WorldBuilder, first: usize, other: usize) -> WorldBuilder {
    builder.configure(move |host, config| {
        config.max_children = Some(if host == N1 { first } else { other });
    })
}

/// No node runs more children than its limit, also after a failover. If all nodes are full, a child
/// waits for room. None is lost.
///
/// Covers B132 in `tests/BEHAVIOURS.md`.
#[test]
fn full_node_leaves_children_to_next_one() {
    for mut world in clusters_with(5, 4, |builder| with_capacity(builder, 20, 20)) {
        let children = populate(&mut world, "ok", 60);
        let loads = |world: &World| [N1, N2, N3, N4].map(|host| world.load(host));
        assert!(loads(&world).iter().all(|&load| load <= 20), "{:?}", loads(&world));
        assert_eq!(homes(&world, &children).len(), 4);

        // Three nodes have room for all sixty, and not for one more.
        world.kill(N4);
        settle(&mut world);
        assert_eq!(loads(&world), [20, 20, 20, 0]);
        assert_eq!(homes(&world, &children).len(), 3);
        let full = [N1, N2, N3].map(|host| (host.id(), Exclusion::Full));
        let (refused, members) = start_unplaceable(&mut world, N1, spec("ok"));
        assert_eq!(members, full);
        assert!(world.members(N1)[&N2.id()].full);

        let at = home(&world, children[7]);
        let request = world.request(N1, start_command(spec("ok")));
        world.run_for(secs(2));
        world.terminate(N2, children[7]).unwrap();
        let Reply::Start(Ok(extra)) = world.answer(request) else { panic!("it has no place") };
        world.run_until_converged(CONVERGENCE);
        assert_eq!(home(&world, extra.child), at, "the child did not use the free place");
        assert_eq!(world.runs_of(refused).len(), 0);
        assert_eq!(loads(&world), [20, 20, 20, 0]);
    }
}

/// A child keeps its slot during its backoff, so a full cluster reports the next child as stranded.
/// That child runs as soon as a failing child ends.
#[test]
fn failing_child_keeps_its_slot_until_it_ends() {
    for mut world in clusters_with(5, 2, |builder| with_capacity(builder, 1, 1)) {
        let first = world.start_child(N1, spec("crash-after-50ms")).unwrap().child;
        world.run_for(secs(7));
        world.start_child(N1, spec("crash-after-50ms")).unwrap();
        world.run_for(secs(60));
        let request = world.request(N1, start_command(spec("ok")));
        world.run_for(secs(2));
        let stranded = world.node(N2).unwrap().stranded(scope());

        world.terminate(N2, first).unwrap();
        let Reply::Start(Ok(waiting)) = world.answer(request) else { panic!("it has no place") };
        assert_eq!(stranded, [waiting.child]);
    }
}

/// A placement key replaces the id of a child on the ring, so equal keys share a node.
///
/// Covers B131 in `tests/BEHAVIOURS.md`.
#[test]
fn children_with_one_placement_key_run_on_one_node() {
    for mut world in clusters(5, 3) {
        let spec = ChildSpec { placement_key: Some("tenant/7".into()), ..spec("ok") };
        let children = start_at_once(&mut world, (0..30).map(|_| (N1, spec.clone())));
        assert_eq!(homes(&world, &children).len(), 1);
    }
}

#[test]
fn burst_of_starts_respects_node_capacity() {
    for mut world in clusters_with(5, 3, |builder| with_capacity(builder, 5, 100)) {
        for host in [N1, N2, N3].into_iter().cycle().take(150) {
            world.request(host, start_command(spec("ok")));
        }
        settle_for(&mut world, secs(1));
        assert_eq!(world.load(N1), 5);
        assert_eq!(world.load(N2) + world.load(N3), 145);
        assert_eq!(world.runs().len(), 150, "a child started twice");
    }
}

/// Returns a world in which n1 alone has accepted forty children, and waits for `min_members`.
fn waiting_for_members(seed: u64, min_members: usize) -> (World, Vec<ChildId>) {
    let builder = World::builder(seed, 4).configure(move |_, config| {
        config.min_members = min_members;
        config.min_members_wait = secs(30);
    });
    let mut world = builder.absent(N2).absent(N3).absent(N4).build();
    world.run_for(secs(5));
    for _ in 0..40 {
        world.request(N1, start_command(spec("ok")));
        world.run_for(millis(50));
    }
    let children = Vec::from_iter(world.children(N1).into_keys());
    assert_eq!(children.len(), 40);
    (world, children)
}

/// A cluster that waits for its members when it starts spreads the children over all of them.
#[test]
fn children_wait_for_enough_members() {
    for seed in seeds(5) {
        let (mut world, children) = waiting_for_members(seed, 3);
        assert_eq!(world.explain(N1, children[0]).unwrap().delay, Some(StartDelay::TooFewMembers));
        for host in [N2, N3] {
            assert_eq!(count_processes(&world), 0);
            world.start(host);
            world.run_for(secs(3));
        }
        assert_eq!(homes(&world, &children).len(), 3);
        // After the minimum was reached once, fewer members suffice.
        world.kill(N2);
        world.kill(N3);
        world.run_for(LONG);
        assert_eq!(homes(&world, &children), [N1].into());

        let (world, children) = waiting_for_members(seed, 1);
        assert_eq!(homes(&world, &children), [N1].into(), "they waited without a minimum");
        let (mut world, children) = waiting_for_members(seed, 3);
        world.run_for(secs(30));
        assert_eq!(homes(&world, &children), [N1].into(), "they waited too long");
    }
}

#[test]
fn every_node_explains_where_a_child_runs() {
    for mut world in clusters_with(5, 4, with_zones) {
        let spec = ChildSpec { needs: [in_zone("a")].into(), ..named("ok", "till") };
        let started = world.start_child(N4, spec).unwrap();
        world.run_until_converged(CONVERGENCE);
        let at = home(&world, started.child);
        for host in [N1, N2, N3, N4] {
            let explained = world.explain(host, started.child).unwrap();
            assert_eq!(explained.placement_key.as_bytes(), started.child.to_bytes());
            assert_eq!(explained.owner, Some(at.id()));
            let able = explained.candidates.iter().find(|by| by.exclusion.is_none());
            assert_eq!(able.map(|by| by.node.clone()), explained.owner);
            assert_eq!(explained.candidates.len(), 4, "a candidate is missing");
            let [claim] = explained.claims.as_slice() else { panic!("{explained:?}") };
            assert_eq!((&claim.rank.process, claim.running), (&started.process, true));
            assert_eq!((claim.epoch, claim.rank.takeovers, claim.rank.moves), (1, 0, 0));
            assert_eq!((explained.delay, explained.quarantined), (None, false));
        }
        lose(&mut world, at);
        let explained = world.explain(N4, started.child).unwrap();
        let running = explained.claims.iter().find(|claim| claim.running && claim.visible);
        assert_eq!(running.map(|claim| (claim.rank.takeovers, claim.rank.moves)), Some((1, 0)));
    }
}

/// A full node has room again before all members know that it leaves. It does not report that,
/// since it would have to wait for a further acknowledgement.
#[test]
fn full_node_leaves_without_delay() {
    let adapt = |builder| with_capacity(builder, 1, 100).network(delayed(millis(50)));
    for mut world in clusters_with(10, 3, adapt) {
        start_children(&mut world, "ok", 60);
        world.run_until_converged(LONG);
        assert!(world.members(N2)[&N1.id()].full);
        // A heartbeat is due before the last message is acknowledged.
        world.set_one_way(N2, N1, &delayed(millis(500)));
        in_less_than(&mut world, millis(600), |world| world.leave(N1)).unwrap();
        heal_within(&mut world, LONG);
    }
}

#[test]
fn conflict_loser_without_room_does_not_prevent_convergence() {
    for mut world in clusters_with(10, 3, |builder| with_capacity(builder, 1, 1)) {
        for host in [N1, N2, N3] {
            world.request(host, start_command(named("ok", "till")));
            world.request(host, start_command(spec("ok")));
        }
        world.run_for(LONG);
        world.run_until_converged(LONG);
    }
}
