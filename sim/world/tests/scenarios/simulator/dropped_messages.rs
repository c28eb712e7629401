//! Real nodes that drop one type of message. They must not converge in scenarios in which complete
//! nodes do.

use ordu_core::internal::message::Message;

use crate::simulator::altered::dropping_nodes;
use crate::*;

/// Registers a name on both sides of a partition, and heals it.
fn register_on_both_sides(drops: fn(&Message) -> bool) {
    let mut world = World::builder(1, 3).machines(dropping_nodes(drops)).joined();
    split(&mut world, &[N1, N2], &[N3]);
    for host in [N1, N3] {
        spawn_named(&mut world, host, "cart");
    }
    heal(&mut world);
    assert_eq!(count_processes(&world), 1, "one of the two processes still runs");
}

fn register_during_partition(drops: fn(&Message) -> bool) {
    let mut world = World::builder(1, 3).machines(dropping_nodes(drops)).joined();
    let process = world.spawn(N1);
    world.run_until_converged(CONVERGENCE);
    world.partition(&[N1], &[N2, N3]);
    world.register(N1, "cart", &process).expect("the name is free");
    world.run_for(millis(100));
    heal(&mut world);
}

#[test]
fn nodes_that_drop_nothing_converge() {
    register_on_both_sides(|_| false);
    register_during_partition(|_| false);
}

#[test]
fn nodes_that_drop_one_type_of_message_do_not_converge() {
    assert_panics("L3: ", || register_on_both_sides(|of| matches!(of, Message::ConflictNotice(_))));
    let check = |words, drops: fn(&Message) -> bool| {
        assert_panics(words, || register_during_partition(drops));
    };
    check("the nodes have not found each other", |of| matches!(of, Message::Heartbeat(_)));
    // The first two writes of a node announce that it joins, and that it is ready.
    check("name ", |of| matches!(of, Message::Delta(delta) if delta.to > 2));
    check("name ", |of| is_later_digest(of) || matches!(of, Message::Need(need) if need.from >= 2));
}

/// The nodes need the digests of their first two writes to become ready, and no later ones.
pub(crate) fn is_later_digest(message: &Message) -> bool {
    matches!(message, Message::Digest(digest) if digest.rows.iter().any(|row| row.head > 2))
}
