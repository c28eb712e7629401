//! The state that remains of children after they end.

use std::collections::BTreeMap;

use ordu_core::internal::NodeInternals;

use crate::*;

/// Starts and terminates `count` children, each with a kilobyte of arguments, through all nodes in
/// turn.
fn churn(world: &mut World, count: usize) {
    for number in 0..count {
        let host = world.up()[number % world.up().len()];
        let spec = ChildSpec { args: vec![b'0'; 1_024].into(), ..spec("ok") };
        let child = world.start_child(host, spec).expect("the child starts").child;
        world.terminate(host, child).expect("the child exists");
    }
}

/// All state of an ended child is deleted once every member has seen its end.
#[test]
fn state_of_ended_children_is_bounded() {
    for mut world in clusters(3, 3) {
        let mut first_sizes = BTreeMap::new();
        for _ in 0..6 {
            churn(&mut world, 50);
            world.run_for(secs(30));
            for host in [N1, N2, N3] {
                let node = world.node(host).expect("the node runs");
                let entries: usize = node.journals().map(|(_, journal)| journal.len()).sum();
                assert!(entries <= 10, "{entries} entries and tombstones remain");

                // The `Debug` output lists all state of the node. If each of the 250 children after
                // the first round left as little as its id there, it would exceed the limit.
                let state = format!("{node:?}");
                assert!(!state.contains(&"0".repeat(32)), "arguments remain: {state}");
                let first = *first_sizes.entry(host).or_insert(state.len());
                assert!(state.len() < first + 2_500, "{first} bytes grew to {}", state.len());
            }
        }
    }
}
