//! Tests of large clusters, in which members relay writes.

use super::*;
use crate::codec;
use crate::replication::tests::scenarios::{forged_delta, value_on};

const COUNT: usize = 20;

fn large_cluster(seed: u64) -> World {
    let mut world = World::new(seed, COUNT, DeltaLimits::default());
    world.connect_all();
    world.run_for(HEARTBEAT_INTERVAL);
    world
}

/// Delivers the messages in flight, then lets each node send its new messages. Returns the number
/// of delivered deltas.
fn hop(world: &mut World) -> usize {
    let is_delta =
        |(_, _, message): &&(usize, usize, Message)| matches!(message, Message::Delta(_));
    let deltas = world.in_flight.iter().filter(is_delta).count();
    for _ in 0..world.in_flight.len() {
        world.deliver(0);
    }
    for index in 0..world.nodes.len() {
        world.flush(index);
    }
    deltas
}

/// Returns the nodes that lack the key `cart`, which n0 wrote.
fn lacking(world: &World) -> Vec<usize> {
    (1..COUNT).filter(|&index| value_on(world, index, 0, "cart").is_none()).collect()
}

#[test]
fn relayed_write_reaches_all_in_few_hops() {
    let mut world = large_cluster(1);
    world.put(0, &blob("cart"), &blob("1"));
    world.flush(0);
    assert_eq!(world.in_flight.len(), 9, "2 log2 n of 19 peers, one of them in both trees");

    let mut deltas = 0;
    for _ in 0..5 {
        deltas += hop(&mut world);
    }
    assert_eq!(lacking(&world), [0; 0], "log2 n hops are enough");
    world.run_until_idle();
    assert!(deltas <= 2 * (COUNT - 1), "{deltas} deltas, more than two per node");
    world.assert_converged();
}

#[test]
fn silent_relay_does_not_delay_other_nodes() {
    for mute in (1..COUNT).step_by(3) {
        let mut world = large_cluster(1);
        world.put(0, &blob("cart"), &blob("1"));
        world.flush(0);
        for _ in 0..5 {
            world.in_flight.retain(|&(from, ..)| from != mute);
            hop(&mut world);
        }
        assert_eq!(lacking(&world), [0; 0], "only n{mute} relays nothing");
    }
}

#[test]
fn heartbeat_repairs_lost_relayed_write() {
    let mut world = large_cluster(1);
    world.put(0, &blob("cart"), &blob("1"));
    world.flush(0);
    world.in_flight.clear();
    world.run_until_idle();
    assert_eq!(lacking(&world).len(), COUNT - 1, "all messages were lost");

    world.advance(HEARTBEAT_INTERVAL);
    world.in_flight.clear();
    world.heartbeat(0);
    world.run_until_idle();
    assert_eq!(lacking(&world), [0; 0]);
    world.assert_converged();
}

#[test]
fn relays_bridge_missing_session_with_writer() {
    for index in [1, 2, 10, 19] {
        let mut world = large_cluster(1);
        world.disconnect(0, index);
        world.put(0, &blob("cart"), &blob("1"));
        world.run_until_idle();
        // Each write spreads along two trees of relaying nodes. In both trees, n0 is the parent of
        // n1. So n1 misses the write if it has no session with n0.
        let late: &[usize] = if index == 1 { &[1] } else { &[] };
        assert_eq!(lacking(&world), late);
        world.advance(HEARTBEAT_INTERVAL);
        world.heartbeat(5);
        world.run_until_idle();
        assert_eq!(lacking(&world), [0; 0], "n{index} learns of it from n5's heartbeat");
    }
}

#[test]
fn relay_resumes_after_full_window() {
    let mut world = large_cluster(1);
    let value = Blob::from([7; 60_000].as_slice());
    for number in 0..40 {
        world.put(0, &blob(&format!("key-{number}")), &value);
    }
    world.run_until_idle();
    for index in 1..COUNT {
        assert_eq!(world.nodes[index].closed_head(&member_id(0)), 40, "n{index}");
    }
    world.assert_converged();
}

#[test]
fn writes_forged_by_relay_are_removed() {
    let mut world = large_cluster(1);
    world.put(0, &blob("a"), &blob("1"));
    world.run_until_idle();

    // The writes of n0 are relayed along two trees. Find a node that is not a descendant of n9 in
    // either tree.
    let first = (1..COUNT).find(|&to| {
        let (from, owner) = (member_id(9), member_id(0));
        to != 9 && !world.nodes[to].is_relay(&from, &owner)
    });
    let first = first.unwrap();
    world.inject(9, first, forged_delta());
    assert_eq!(value_on(&world, first, 0, "b"), None, "only relays can be ahead of the owner");

    let (from, to) = (1..COUNT)
        .flat_map(|from| (1..COUNT).map(move |to| (from, to)))
        .find(|&(from, to)| world.nodes[to].is_relay(&member_id(from), &member_id(0)))
        .unwrap();
    world.inject(from, to, forged_delta());
    assert_eq!(
        value_on(&world, to, 0, "b"),
        Some(blob("lie")),
        "the forgery is not detectable yet"
    );
    world.run_for(Duration::from_secs(15));
    assert!(!world.refused.is_empty(), "n0 receives writes that it did not make");
    for index in 1..COUNT {
        assert_eq!(value_on(&world, index, 0, "b"), None, "n{index} has a correct copy");
        assert_eq!(world.nodes[index].closed_head(&member_id(0)), 1);
    }
}

/// The cost of one write. Each tuple holds the number and the total bytes of the deltas that one
/// node sends. `busiest` is the relay that sends the most deltas.
#[derive(Debug, Eq, PartialEq)]
struct Cost {
    writer: (usize, usize),
    busiest: (usize, usize),
    /// The number of deltas that all nodes send.
    deltas: usize,
    acks: usize,
    /// The number of hops until all nodes have the write.
    hops: usize,
}

/// Writes 100 bytes on n0 in a cluster of `count` nodes, and returns the network cost of
/// replicating the write. With more than `push_to_all_max` nodes, the nodes relay the write. The
/// test drops all messages from the nodes in `mute`, as if those nodes had stopped.
fn cost(count: usize, push_to_all_max: usize, mute: &[usize]) -> Cost {
    let mut world = World::relaying(1, count, DeltaLimits::default(), push_to_all_max);
    world.connect_all();
    world.run_for(HEARTBEAT_INTERVAL);
    world.put(0, &blob("cart"), &Blob::from([7; 100].as_slice()));
    world.flush(0);
    let (mut sent, mut cost_hops, mut acks) = (BTreeMap::<usize, (usize, usize)>::new(), None, 0);
    for hop_number in 1..=count {
        world.in_flight.retain(|(from, ..)| !mute.contains(from));
        for (from, to, message) in &world.in_flight {
            acks += usize::from(*to == 0 && matches!(message, Message::Ack(_)));
            if let Message::Delta(_) = message {
                let sent = sent.entry(*from).or_default();
                *sent = (sent.0 + 1, sent.1 + codec::encode(message).len());
            }
        }
        if world.in_flight.is_empty() {
            break;
        }
        hop(&mut world);
        let lacks = |index: &usize| value_on(&world, *index, 0, "cart").is_none();
        if cost_hops.is_none() && !(0..count).any(|index| lacks(&index)) {
            cost_hops = Some(hop_number);
        }
    }
    let writer = sent[&0];
    let others = sent.iter().filter(|(from, _)| **from != 0).map(|(_, sent)| *sent);
    let (busiest, deltas) = (others.max().unwrap_or_default(), sent.values().map(|s| s.0).sum());
    Cost { writer, busiest, deltas, acks, hops: cost_hops.unwrap_or(usize::MAX) }
}

/// Checks the table of message counts in the documentation of the module `relay`.
#[test]
fn relaying_bounds_messages_per_node() {
    let all = [(17, 16, 1_920), (32, 31, 3_720), (64, 63, 7_560)];
    for (count, deltas, bytes) in all {
        let busiest = (0, 0);
        let writer = (deltas, bytes);
        let expected = Cost { writer, busiest, deltas, acks: count - 1, hops: 1 };
        assert_eq!(cost(count, usize::MAX, &[]), expected);
    }
    let relayed = [
        (17, (8, 960), (3, 360), 30, 3),
        (32, (9, 1_080), (4, 480), 61, 4),
        (64, (11, 1_320), (5, 600), 125, 5),
    ];
    for (count, writer, busiest, deltas, hops) in relayed {
        let expected = Cost { writer, busiest, deltas, acks: count - 1, hops };
        assert_eq!(cost(count, 16, &[]), expected);
        // If one node fails to relay the write, the write still reaches all nodes without extra
        // hops.
        assert_eq!(cost(count, 16, &[count / 2]).hops, hops);
    }
}
