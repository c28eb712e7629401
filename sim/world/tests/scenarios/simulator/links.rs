//! Tests of the simulator's links and sessions: each fault has the documented effect.

use ordu_core::Input;
use ordu_core::internal::message::Message;
use ordu_sim::Topology;

use crate::simulator::toy::{
    HEARTBEAT_INTERVAL, Inputs, assert_consecutive, toy_builder, toy_world,
};
use crate::*;

/// Longer than the network withholds any hoarded frame.
const HOARD_DELAY_MAX: Duration = secs(125);

/// Returns a world of toys with no frame in flight.
fn idle_world(seed: u64, hosts: u16) -> World {
    let mut world = toy_world(seed, hosts);
    world.run_for(HEARTBEAT_INTERVAL / 2);
    world
}

/// Returns the heartbeats of n1 that n2 receives within `seconds`.
fn received_heartbeats(world: &mut World, seconds: u64) -> Vec<u64> {
    Inputs::record(world, N2, secs(seconds)).heartbeats(N1)
}

/// Returns how many sessions end on n1, n2 and n3 within `seconds`.
fn disconnects(world: &mut World, seconds: u64) -> [usize; 3] {
    let first = Inputs::record(world, N1, secs(seconds));
    [first, Inputs::take(N2), Inputs::take(N3)].map(|inputs| inputs.disconnects())
}

#[test]
fn lan_is_ordered_and_reliable() {
    let heard = received_heartbeats(&mut toy_world(1, 2), 5);
    assert_eq!(heard.len(), 50);
    assert_consecutive(&heard);
}

#[test]
fn wild_network_loses_repeats_and_reorders() {
    let mut world = toy_world(1, 2);
    world.set_network(Network::wild());
    let heard = received_heartbeats(&mut world, 20);
    let distinct = BTreeSet::from_iter(&heard).len();
    assert!((110..170).contains(&distinct), "{distinct} of 200 arrive");
    assert!(heard.len() > distinct + 10, "some arrive twice");
    assert!(!heard.is_sorted(), "some are reordered");
}

#[test]
fn silent_partition_keeps_the_session() {
    let mut world = toy_world(1, 3);
    world.partition(&[N1], &[N2]);
    let inputs = Inputs::record(&mut world, N2, secs(5));
    assert_eq!((inputs.disconnects(), inputs.heartbeats(N1)), (0, vec![]));
    assert!(inputs.heartbeats(N3).len() >= 49, "the other link works");

    world.heal();
    assert!(received_heartbeats(&mut world, 1).len() >= 9, "the session continues");
}

/// The network hoards all frames of two seconds. It delivers them again minutes later, unchanged,
/// to a new incarnation of n2 in a new session.
#[test]
fn hoarded_frames_reach_the_next_incarnation() {
    for seed in seeds(5) {
        let mut world = idle_world(seed, 2);
        let all = Network { withheld_per_mille: 1_000, ..Network::lan() };
        world.set_one_way(N1, N2, &all);
        let first = received_heartbeats(&mut world, 2);
        assert_eq!(first.len(), 20, "frames were only delivered late");
        world.set_network(Network::lan());
        let before = received_heartbeats(&mut world, 2);
        let last = *first.last().unwrap();
        assert!(before.iter().all(|&heartbeat| heartbeat > last), "a frame returned too early");

        world.restart(N2);
        let inputs = Inputs::record(&mut world, N2, HOARD_DELAY_MAX);
        let mut back = inputs.heartbeats(N1);
        back.retain(|&heartbeat| heartbeat <= last);
        assert!(!back.is_sorted(), "hoarded frames returned in order");
        back.sort_unstable();
        assert_eq!(back, first, "hoarded frames were lost or repeated");

        // A probe only arrives within its session.
        let probes = |input: &Input| {
            let Input::Message { envelope, .. } = input else { return None };
            matches!(envelope.message, Message::Probe(_)).then_some(envelope.heartbeat)
        };
        let mut probes = inputs.iter().filter_map(probes);
        assert!(probes.all(|heartbeat| heartbeat > last));
    }
}

#[test]
fn hoarded_frames_need_a_session_and_link() {
    for (seed, is_closed) in [(1, true), (1, false), (2, true), (2, false)] {
        let mut world = idle_world(seed, 2);
        world.set_network(Network { withheld_per_mille: 1_000, ..Network::lan() });
        world.run_for(secs(1));
        if is_closed {
            world.break_session(N1, N2);
            world.run_for(secs(1));
        } else {
            world.cut_one_way(N1, N2);
        }
        let back = received_heartbeats(&mut world, HOARD_DELAY_MAX.as_secs());
        assert_eq!(back, [0; 0], "closed {is_closed}");
    }
}

/// On one stream a frame that is 15 seconds late delays all later frames, and the order is kept.
#[test]
fn stalling_link_keeps_frames_in_order() {
    let mut world = idle_world(3, 2);
    world.set_network(Network::stalling());
    let seconds = Vec::from_iter((0..600).map(|_| received_heartbeats(&mut world, 1)));
    let longest = seconds.split(|second| !second.is_empty()).map(<[_]>::len).max().unwrap();
    let all = seconds.concat();
    assert_consecutive(&all);
    assert!(all.len() > 5_800, "{}", all.len());
    assert!((1..=15).contains(&longest), "{longest} seconds of silence");
}

#[test]
fn congested_link_reorders_but_loses_nothing() {
    let mut world = idle_world(1, 2);
    world.set_network(Network::congested());
    let mut all = received_heartbeats(&mut world, 60);
    world.set_network(Network::lan());
    all.extend(received_heartbeats(&mut world, 16));
    assert!(all.windows(2).any(|pair| pair[0] > pair[1] + 10), "no heartbeat was a second late");
    all.sort_unstable();
    assert_consecutive(&all);
}

#[test]
fn broken_frame_ends_session_on_both_sides() {
    for seed in seeds(10) {
        let mut world = idle_world(seed, 3);
        world.set_one_way(N1, N2, &Network { reset_per_mille: 1_000, ..Network::lan() });
        assert_eq!(disconnects(&mut world, 1), [1, 1, 0]);
        assert_eq!(world.status(N1, N2), Some(MemberStatus::Down));
        assert_eq!(world.status(N1, N3), Some(MemberStatus::Alive));
    }
}

/// The sender of the broken frame does not learn of the reset over a cut link.
#[test]
fn broken_frame_before_cut_leaves_session_half_open() {
    let mut world = idle_world(1, 2);
    world.cut_one_way(N2, N1);
    world.set_one_way(N1, N2, &Network { reset_per_mille: 1_000, ..Network::lan() });
    assert_eq!(disconnects(&mut world, 10), [0, 1, 0]);
}

#[test]
fn cuts_and_losses_can_affect_one_direction() {
    for is_cut in [true, false] {
        let mut world = idle_world(1, 2);
        if is_cut {
            world.cut_one_way(N1, N2);
        } else {
            world.set_one_way(N1, N2, &Network { loss_per_mille: 1_000, ..Network::lan() });
        }
        assert_eq!(received_heartbeats(&mut world, 2), [0; 0]);
        assert_eq!(Inputs::take(N1).heartbeats(N2).len(), 20);
    }
}

#[test]
fn link_recovers_once_both_faults_end() {
    let mut world = idle_world(1, 3);
    world.partition(&[N1], &[N2, N3]);
    world.cut_one_way(N1, N2);
    world.heal_one_way(N1, N2);
    assert_eq!(received_heartbeats(&mut world, 1), [0; 0], "the partition ended too early");

    world.cut_one_way(N1, N2);
    world.heal_partition(&[N1], &[N2, N3]);
    assert_eq!(received_heartbeats(&mut world, 1), [0; 0], "the cut ended too early");
    assert!(Inputs::take(N3).heartbeats(N1).len() >= 9, "n3 lost heartbeats of n1");

    world.heal_one_way(N1, N2);
    assert!(received_heartbeats(&mut world, 1).len() >= 9);

    // One heal ends all partitions, on every link or on a single one.
    for end in [World::heal, |world: &mut World| world.heal_link(N2, N1)] {
        world.partition(&[N1], &[N2]);
        world.partition(&[N1], &[N2]);
        assert_eq!(received_heartbeats(&mut world, 1), [0; 0]);
        end(&mut world);
        assert!(received_heartbeats(&mut world, 1).len() >= 9);
    }
}

#[test]
fn topologies_can_overlap() {
    let mut world = idle_world(1, 5);
    let bridge = Topology::Bridge { bridge: N3 };
    let deaf = Topology::OneWay { from: vec![N1], to: vec![N2, N3, N4, N5] };
    let hears_n1 = |world: &mut World| {
        Inputs::record(world, N1, secs(1));
        [N2, N3, N4, N5].map(|host| Inputs::take(host).heartbeats(N1).len() >= 9)
    };
    world.shape(&bridge);
    assert_eq!(hears_n1(&mut world), [true, true, false, false]);
    world.shape(&deaf);
    assert_eq!(hears_n1(&mut world), [false; 4]);
    world.unshape(&bridge);
    assert_eq!(hears_n1(&mut world), [false; 4]);
    world.shape(&bridge);
    world.unshape(&deaf);
    assert_eq!(hears_n1(&mut world), [true, true, false, false]);
    world.unshape(&bridge);
    assert_eq!(hears_n1(&mut world), [true; 4]);
}

#[test]
fn broken_session_ends_on_both_sides() {
    let mut world = idle_world(1, 3);
    world.break_session(N1, N2);
    assert_eq!(disconnects(&mut world, 1), [1, 1, 0]);

    // Toys dial once, so no session is left to break.
    world.break_session(N1, N2);
    world.half_open(N1, N2);
    assert_eq!(disconnects(&mut world, 1), [0, 0, 0]);
}

/// n1 drops the session. For a minute the frames of n2 are lost without a notice. Then n1 restarts
/// and dials, and n2 receives the disconnect before the new connection.
#[test]
fn half_open_session_loses_frames_until_reconnect() {
    for seed in seeds(10) {
        let mut world = idle_world(seed, 2);
        world.half_open(N1, N2);
        let forgetful = Inputs::record(&mut world, N1, secs(60));
        let faithful = Inputs::take(N2);
        assert_eq!((forgetful.disconnects(), forgetful.heartbeats(N2)), (1, vec![]));
        assert_eq!((faithful.disconnects(), faithful.heartbeats(N1)), (0, vec![]));

        world.restart(N1);
        let inputs = Inputs::record(&mut world, N2, secs(1));
        let lost = inputs.iter().position(|input| matches!(input, Input::Disconnected { .. }));
        let found = inputs.iter().position(|input| matches!(input, Input::Connected { .. }));
        assert!(lost.unwrap() < found.unwrap());
        assert!(inputs.heartbeats(N1).len() >= 5);
    }
}

/// A node retries a handshake that exceeds its timeout. The nodes connect soon if half of all
/// frames are seconds late, and never if all are.
#[test]
fn slow_handshakes_are_retried() {
    let mut tries = 0;
    for seed in all_seeds(20) {
        for (slow_per_mille, meet) in [(500, true), (1_000, false)] {
            let delay = millis(if meet { 1 } else { 2_600 });
            let slow = secs(15);
            let late = Network { delay, slow_per_mille, slow, ..Network::lan() };
            let mut world = toy_builder(seed, 2).network(late).build();
            world.run_for(secs(20));

            let is_connected = |input: &Input| matches!(input, Input::Connected { .. });
            let met = [N1, N2].iter().any(|&host| 0 < Inputs::take(host).count(is_connected));
            tries += usize::from(met == meet);
        }
    }
    assert!(tries >= 38, "{tries} of 40");
}
