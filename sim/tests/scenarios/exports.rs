//! What a cluster exports, and what a new cluster restores from it.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::{Blob, ChildId, Export, Replicas};
use ordu_sim::{Host, N1, N2, N3, World, name, named, scope, seeds, spec};

use crate::{CONVERGENCE, LONG, home, start_children};

/// Returns the export, which must be equal on all members.
#[track_caller]
fn common_export(world: &World) -> Export {
    let exports =
        world.up().into_iter().map(|host| world.node(host).expect("the node runs").export());
    let exports: Vec<Export> = exports.collect();
    let seed = world.seed();
    assert!(exports.iter().all(|export| *export == exports[0]), "exports differ; seed {seed}");
    Export::decode(&exports[0].encode()).expect("the export was just encoded")
}

/// Returns a converged cluster in which the hosts `given` restore `export`.
fn cluster_with_restore(seed: u64, export: &Export, given: &'static [Host]) -> World {
    let export = export.clone();
    let mut world = World::builder(seed, 3)
        .configure(move |host, config| {
            if given.contains(&host) {
                config.restore = export.clone();
            }
        })
        .joined();
    world.run_for(LONG);
    world.run_until_converged(CONVERGENCE);
    world
}

/// Returns the children of a cluster with their names. Each must run exactly once.
#[track_caller]
fn running_children(world: &World) -> BTreeMap<ChildId, Option<String>> {
    let children = world.children(N1).into_iter();
    let children = children.map(|(child, view)| {
        home(world, child);
        (child, view.name.as_ref().map(ToString::to_string))
    });
    children.collect()
}

/// B116. All nodes of a cluster stop, and a new cluster restores the export. It has the same
/// children with the same ids and names, and the same metadata. Ended children stay ended. The
/// result is the same whether one node restores the export or all do.
#[test]
fn new_cluster_restores_export_of_stopped_one() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let ended = start_children(&mut world, "counter", 3);
        start_children(&mut world, "counter", 9);
        for text in ["cart", "till"] {
            world.start_child(N2, named("counter", text)).expect("the name is free");
        }
        for (key, value) in [("schema", "3"), ("colour", "red")] {
            assert_eq!(world.write_meta(N3, key, Some(value), Replicas::All), Ok(()));
        }
        for &child in &ended {
            assert_eq!(world.terminate(N1, child), Ok(()), "seed {seed}");
        }
        world.run_until_converged(CONVERGENCE);
        let before = running_children(&world);
        assert_eq!(before.len(), 11, "seed {seed}");
        let export = common_export(&world);
        assert_eq!((export.children(), export.metadata()), (11, 2), "seed {seed}");

        for given in [&[N1][..], &[N2, N3], &[N1, N2, N3]] {
            let mut after = cluster_with_restore(seed + 1_000, &export, given);
            assert_eq!(running_children(&after), before, "by {given:?}; seed {seed}");
            for host in [N1, N2, N3] {
                let schema = after.view(host).metadata.get(&(scope(), name("schema"))).cloned();
                assert_eq!(schema, Some(Blob::from("3")), "{host}; seed {seed}");
            }
            assert_eq!(
                after.count(N3, "cart", 1),
                Ok(1),
                "the counter did not start at zero; seed {seed}"
            );
            assert_eq!(
                common_export(&after),
                export,
                "the restore changed the export; seed {seed}"
            );

            // Restored children fail over as others do.
            let host = home(&after, *before.keys().next().expect("the cluster has children"));
            after.kill(host);
            after.run_for(LONG);
            after.run_until_converged(CONVERGENCE);
            let left = after.up()[0];
            assert_eq!(after.children(left).len(), 11, "seed {seed}");
        }
    }
}

/// A restore into a running cluster adds only missing entries. Ended children stay ended, and newer
/// metadata stays.
#[test]
fn late_restore_overwrites_nothing() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let children = start_children(&mut world, "counter", 4);
        assert_eq!(world.write_meta(N1, "colour", Some("red"), Replicas::All), Ok(()));
        world.run_until_converged(CONVERGENCE);
        let export = common_export(&world);

        let mut world = cluster_with_restore(seed, &export, &[N1, N2, N3]);
        assert_eq!(world.terminate(N1, children[0]), Ok(()), "seed {seed}");
        assert_eq!(world.write_meta(N1, "colour", Some("blue"), Replicas::All), Ok(()));
        let fresh = world.start_child(N1, spec("counter")).expect("the child starts").child;
        world.run_until_converged(CONVERGENCE);
        for host in [N3, N2] {
            world.restart(host);
            world.run_for(LONG);
            world.run_until_converged(CONVERGENCE);
        }
        let expected: BTreeSet<ChildId> = children[1..].iter().copied().chain([fresh]).collect();
        assert_eq!(
            running_children(&world).into_keys().collect::<BTreeSet<_>>(),
            expected,
            "seed {seed}"
        );
        let colour = world.view(N2).metadata.get(&(scope(), name("colour"))).cloned();
        assert_eq!(colour, Some(Blob::from("blue")), "seed {seed}");
    }
}

/// The export contains the member list, and nodes that are not on it are rejected. A later restore
/// of the old list does not replace a newer one.
#[test]
fn restored_member_list_applies_until_replaced() {
    for seed in seeds(5) {
        let mut world = World::new(seed, 3);
        assert_eq!(world.set_members(N1, Some(&[N1, N2])), Ok(()));
        world.run_for(LONG);
        let export = common_export(&world);
        assert_eq!(export.members().map(BTreeSet::len), Some(2), "seed {seed}");

        let given = export.clone();
        let mut world = World::builder(seed, 3)
            .absent(N3)
            .configure(move |_, config| config.restore = given.clone())
            .joined();
        world.run_for(LONG);
        world.start(N3);
        world.run_for(LONG);
        assert!(world.exited(N3).is_some(), "seed {seed}");
        assert_eq!(world.members(N1).len(), 2, "seed {seed}");

        assert_eq!(world.set_members(N1, Some(&[N1, N2, N3])), Ok(()), "seed {seed}");
        world.restart(N2);
        world.run_for(LONG);
        assert_eq!(common_export(&world).members().map(BTreeSet::len), Some(3), "seed {seed}");
        world.start(N3);
        world.run_for(LONG);
        assert_eq!(world.members(N1).len(), 3, "seed {seed}");
    }
}
