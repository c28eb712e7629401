//! The state that remains of children after they end.

use std::time::Duration;

use ordu_core::wire;
use ordu_sim::{Host, N1, N2, N3, World, seeds, spec};

/// Starts and terminates `count` children, each with a kilobyte of arguments, through all nodes in
/// turn.
fn churn(world: &mut World, count: usize) {
    for number in 0..count {
        let host = world.up()[number % world.up().len()];
        let spec = ordu_core::ChildSpec { args: vec![b'0'; 1_024].into(), ..spec("ok") };
        let child = world.start_child(host, spec).expect("the child starts").child;
        world.terminate(host, child).expect("the child exists");
    }
}

/// Returns the number of journal entries on `host`, tombstones included, and the encoded size of
/// its state in bytes.
fn state_size(world: &World, host: Host) -> (usize, usize) {
    let node = world.node(host).expect("the node runs");
    let entries = node.journals().map(|(_, journal)| journal.len());
    (entries.sum(), wire::encode(node).len())
}

/// All state of an ended child is deleted once every member has seen its end.
#[test]
fn state_of_ended_children_is_bounded() {
    for seed in seeds(3) {
        let mut world = World::new(seed, 3);
        let mut sizes = Vec::new();
        for _ in 0..6 {
            churn(&mut world, 50);
            world.run_for(Duration::from_secs(30));
            sizes.push([N1, N2, N3].map(|host| state_size(&world, host)));
        }
        for sizes in &sizes {
            for (entries, bytes) in sizes {
                assert!(*entries <= 10, "{entries} entries remain; seed {seed}: {sizes:?}");
                assert!(*bytes < 10_000, "{bytes} bytes remain; seed {seed}: {sizes:?}");
            }
        }
    }
}
