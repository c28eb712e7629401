//! Values of names, and the updates that change them.

use std::time::Duration;

use ordu_core::{ProcessId, WriteError};
use ordu_sim::{Host, N1, N2, N3, World, name, named, seeds};

use crate::{CONVERGENCE, LONG, home, others};

fn value(world: &World, host: Host, text: &str) -> Option<String> {
    world.lookup(host, text).map(|holder| holder.value.to_string())
}

fn not_holder(text: &str, process: &ProcessId) -> WriteError {
    WriteError::NotHolder { name: name(text), process: process.clone() }
}

/// B83. The holder of a name updates its value, and the node that accepts the update returns the
/// new value at once. B84. Other processes cannot update it. B127. An update that expects an
/// outdated value fails.
#[test]
fn holder_can_update_value_on_any_node() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let (holder, other) = (world.spawn(N1), world.spawn(N2));
        world.register(N1, "cart", &holder).unwrap();
        world.run_until_converged(CONVERGENCE);

        assert!(world.update(N1, "cart", &holder, "", "a").is_ok(), "seed {seed}");
        assert_eq!(value(&world, N1, "cart").as_deref(), Some("a"), "seed {seed}");
        world.run_until_converged(CONVERGENCE);
        assert!(world.update(N3, "cart", &holder, "a", "b").is_ok(), "seed {seed}");
        for host in [N1, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("b"), "seed {seed}");
        }

        let changed = WriteError::Changed { value: "b".into() };
        for host in [N1, N2, N3] {
            let stale = world.update(host, "cart", &holder, "a", "c");
            assert_eq!(stale, Err(changed.clone()), "seed {seed}");
            let refused = world.update(host, "cart", &other, "b", "c");
            assert_eq!(refused, Err(not_holder("cart", &other)), "seed {seed}");
        }
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("b"), "seed {seed}");
        }
    }
}

/// Each process of a named child starts with the value from the child's specification.
#[test]
fn restarted_child_has_initial_value() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let spec = ordu_core::ChildSpec { value: "fresh".into(), ..named("ok", "cart") };
        let first = world.start_child(N1, spec).unwrap();
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("fresh"), "seed {seed}");
        }

        let updated = world.update(N2, "cart", &first.process, "fresh", "worn");
        assert!(updated.is_ok(), "seed {seed}");
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("worn"), "seed {seed}");
        }

        // A restart in place resets the value, and the stopped process cannot update it any more.
        world.end_process(&first.process, Some("on demand"));
        world.run_for(Duration::from_millis(100));
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("fresh"), "seed {seed}");
        }
        let refused = world.update(N2, "cart", &first.process, "fresh", "worn");
        assert_eq!(refused, Err(not_holder("cart", &first.process)), "seed {seed}");

        // A failover to another node resets it too.
        let host = home(&world, first.child);
        let second = world.lookup(host, "cart").unwrap().process.clone();
        world.update(host, "cart", &second, "fresh", "worn").unwrap();
        world.run_until_converged(CONVERGENCE);
        world.kill(host);
        world.run_for(LONG);
        for host in others(&world, host) {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("fresh"), "seed {seed}");
        }
    }
}

#[test]
fn value_updated_during_partition_survives_heal() {
    for seed in seeds(10) {
        let mut world = World::new(seed, 3);
        let holder = world.spawn(N3);
        world.register(N3, "cart", &holder).unwrap();
        world.run_until_converged(CONVERGENCE);
        world.partition(&[N1, N2], &[N3]);
        world.run_for(LONG);
        world.update(N3, "cart", &holder, "", "during").unwrap();
        let refused = world.update(N1, "cart", &holder, "", "never");
        assert_eq!(refused, Err(not_holder("cart", &holder)), "seed {seed}");

        world.heal();
        world.run_for(LONG);
        world.run_until_converged(CONVERGENCE);
        for host in [N1, N2, N3] {
            assert_eq!(value(&world, host, "cart").as_deref(), Some("during"), "seed {seed}");
        }
    }
}
