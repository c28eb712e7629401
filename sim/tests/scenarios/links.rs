//! Tests of the simulator's links and sessions: each fault has the documented effect.

use std::time::Duration;

use ordu_core::wire::message::Message;
use ordu_core::{Input, MemberStatus};
use ordu_sim::{N1, N2, N3, N4, N5, Network, Topology, World, seeds};

use crate::all_seeds;
use crate::simulator::{disconnects, heartbeats_from, take_inputs, toy_builder, toy_world};
use crate::toy::{HEARTBEAT_INTERVAL, InputLog, ToyFault};

/// Longer than the network withholds any hoarded frame.
const HOARD_DELAY_MAX: Duration = Duration::from_secs(125);

const SECOND: Duration = Duration::from_secs(1);

/// Returns a world of toys with no frame in flight.
fn idle_world(seed: u64, hosts: u16) -> (World, InputLog) {
    let (mut world, input_log) = toy_world(seed, hosts, ToyFault::None);
    world.run_for(HEARTBEAT_INTERVAL / 2);
    (world, input_log)
}

/// Returns the heartbeats of n1 that n2 receives within `seconds`.
fn received_heartbeats(world: &mut World, input_log: &InputLog, seconds: u32) -> Vec<u64> {
    take_inputs(input_log, N2);
    world.run_for(SECOND * seconds);
    heartbeats_from(&take_inputs(input_log, N2), N1)
}

/// The network hoards all frames of two seconds. It delivers them again minutes later, unchanged,
/// to a new incarnation of n2 in a new session.
#[test]
fn hoarded_frames_reach_the_next_incarnation() {
    for seed in seeds(5) {
        let (mut world, input_log) = idle_world(seed, 2);
        let all = Network { withheld_per_mille: 1_000, ..Network::lan() };
        world.set_one_way(N1, N2, &all);
        let first = received_heartbeats(&mut world, &input_log, 2);
        assert_eq!(first.len(), 20, "frames were only delivered late; seed {seed}");
        world.set_network(Network::lan());
        let before = received_heartbeats(&mut world, &input_log, 2);
        let last = *first.last().unwrap();
        assert!(
            before.iter().all(|&heartbeat| heartbeat > last),
            "a hoarded frame returned too early; seed {seed}"
        );

        world.restart(N2);
        take_inputs(&input_log, N2);
        world.run_for(HOARD_DELAY_MAX);
        let inputs = take_inputs(&input_log, N2);
        let mut back = heartbeats_from(&inputs, N1);
        back.retain(|&heartbeat| heartbeat <= last);
        assert!(
            back.windows(2).any(|pair| pair[0] > pair[1]),
            "hoarded frames returned in order; seed {seed}"
        );
        back.sort_unstable();
        assert_eq!(back, first, "hoarded frames were lost or repeated; seed {seed}");

        // A probe only arrives within its session.
        let probes = |input: &Input| {
            let Input::Message { envelope, .. } = input else { return None };
            matches!(envelope.message, Message::Probe(_)).then_some(envelope.heartbeat)
        };
        let mut probes = inputs.iter().filter_map(probes);
        assert!(probes.all(|heartbeat| heartbeat > last), "seed {seed}");
    }
}

#[test]
fn hoarded_frames_need_a_session_and_link() {
    for (seed, is_closed) in [(1, true), (1, false), (2, true), (2, false)] {
        let (mut world, input_log) = idle_world(seed, 2);
        world.set_network(Network { withheld_per_mille: 1_000, ..Network::lan() });
        world.run_for(SECOND);
        if is_closed {
            world.break_session(N1, N2);
            world.run_for(SECOND);
        } else {
            world.cut_one_way(N1, N2);
        }
        let back = received_heartbeats(&mut world, &input_log, HOARD_DELAY_MAX.as_secs() as u32);
        assert_eq!(back, [0; 0], "closed {is_closed}; seed {seed}");
    }
}

/// On one stream a frame that is 15 seconds late delays all later frames, and the order is kept.
#[test]
fn stalling_link_keeps_frames_in_order() {
    let (mut world, input_log) = idle_world(3, 2);
    world.set_network(Network::stalling());
    take_inputs(&input_log, N2);
    let mut longest = 0;
    let mut all = Vec::new();
    for _ in 0..600 {
        let received_heartbeats = received_heartbeats(&mut world, &input_log, 1);
        longest = if received_heartbeats.is_empty() { longest + 1 } else { 0 }.max(longest);
        all.extend(received_heartbeats);
    }
    assert!(all.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{all:?}");
    assert!(all.len() > 5_800, "{}", all.len());
    assert!((1..=15).contains(&longest), "{longest} seconds of silence");
}

#[test]
fn congested_link_reorders_but_loses_nothing() {
    let (mut world, input_log) = idle_world(1, 2);
    world.set_network(Network::congested());
    let mut all = received_heartbeats(&mut world, &input_log, 60);
    world.set_network(Network::lan());
    all.extend(received_heartbeats(&mut world, &input_log, 16));
    assert!(all.windows(2).any(|pair| pair[0] > pair[1] + 10), "no heartbeat was a second late");
    all.sort_unstable();
    assert!(
        all.windows(2).all(|pair| pair[0] + 1 == pair[1]),
        "lost or repeated heartbeats: {all:?}"
    );
}

#[test]
fn broken_frame_ends_session_on_both_sides() {
    for seed in seeds(10) {
        let (mut world, input_log) = idle_world(seed, 3);
        take_inputs(&input_log, N1);
        take_inputs(&input_log, N2);
        world.set_one_way(N1, N2, &Network { reset_per_mille: 1_000, ..Network::lan() });
        world.run_for(SECOND);
        let of_both = [N1, N2].map(|host| disconnects(&take_inputs(&input_log, host)));
        assert_eq!(of_both, [1, 1], "seed {seed}");
        assert_eq!(world.status(N1, N2), Some(MemberStatus::Down));
        assert_eq!(world.status(N1, N3), Some(MemberStatus::Alive));
    }
}

/// The sender of the broken frame does not learn of the reset over a cut link.
#[test]
fn broken_frame_before_cut_leaves_session_half_open() {
    let (mut world, input_log) = idle_world(1, 2);
    take_inputs(&input_log, N1);
    take_inputs(&input_log, N2);
    world.cut_one_way(N2, N1);
    world.set_one_way(N1, N2, &Network { reset_per_mille: 1_000, ..Network::lan() });
    world.run_for(SECOND * 10);
    assert_eq!([N1, N2].map(|host| disconnects(&take_inputs(&input_log, host))), [0, 1]);
}

#[test]
fn network_settings_can_differ_by_direction() {
    let (mut world, input_log) = idle_world(1, 2);
    world.set_one_way(N1, N2, &Network { loss_per_mille: 1_000, ..Network::lan() });
    take_inputs(&input_log, N1);
    assert_eq!(received_heartbeats(&mut world, &input_log, 2), [0; 0]);
    assert_eq!(heartbeats_from(&take_inputs(&input_log, N1), N2).len(), 20);
}

#[test]
fn link_recovers_once_both_faults_end() {
    let (mut world, input_log) = idle_world(1, 3);
    world.partition(&[N1], &[N2, N3]);
    world.cut_one_way(N1, N2);
    world.heal_one_way(N1, N2);
    assert_eq!(
        received_heartbeats(&mut world, &input_log, 1),
        [0; 0],
        "the partition ended too early"
    );

    world.cut_one_way(N1, N2);
    world.heal_partition(&[N1], &[N2, N3]);
    assert_eq!(received_heartbeats(&mut world, &input_log, 1), [0; 0], "the cut ended too early");
    assert!(
        heartbeats_from(&take_inputs(&input_log, N3), N1).len() >= 9,
        "n3 lost heartbeats of n1"
    );

    world.heal_one_way(N1, N2);
    assert!(received_heartbeats(&mut world, &input_log, 1).len() >= 9);

    // One heal ends all partitions, on every link or on a single one.
    for end in [World::heal, |world: &mut World| world.heal_link(N2, N1)] {
        world.partition(&[N1], &[N2]);
        world.partition(&[N1], &[N2]);
        assert_eq!(received_heartbeats(&mut world, &input_log, 1), [0; 0]);
        end(&mut world);
        assert!(received_heartbeats(&mut world, &input_log, 1).len() >= 9);
    }
}

/// Two topologies apply at the same time, and are removed one after the other.
#[test]
fn topologies_can_overlap() {
    let (mut world, input_log) = idle_world(1, 5);
    let bridge = Topology::Bridge { bridge: N3 };
    let deaf = Topology::OneWay { from: vec![N1], to: vec![N2, N3, N4, N5] };
    let hears_n1 = |world: &mut World| {
        for host in [N2, N3, N4, N5] {
            take_inputs(&input_log, host);
        }
        world.run_for(SECOND);
        [N2, N3, N4, N5].map(|host| heartbeats_from(&take_inputs(&input_log, host), N1).len() >= 9)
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
    let (mut world, input_log) = idle_world(1, 3);
    take_inputs(&input_log, N1);
    take_inputs(&input_log, N2);
    world.break_session(N1, N2);
    world.run_for(SECOND);
    assert_eq!([N1, N2].map(|host| disconnects(&take_inputs(&input_log, host))), [1, 1]);
    assert_eq!(disconnects(&take_inputs(&input_log, N3)), 0);

    // Toys dial once, so no session is left to break.
    world.break_session(N1, N2);
    world.half_open(N1, N2);
    world.run_for(SECOND);
    assert_eq!([N1, N2].map(|host| disconnects(&take_inputs(&input_log, host))), [0, 0]);
}

/// n1 drops the session. For a minute the frames of n2 are lost without a notice. Then n1 restarts
/// and dials, and n2 receives the disconnect before the new connection.
#[test]
fn half_open_session_loses_frames_until_reconnect() {
    for seed in seeds(10) {
        let (mut world, input_log) = idle_world(seed, 2);
        take_inputs(&input_log, N1);
        take_inputs(&input_log, N2);
        world.half_open(N1, N2);
        world.run_for(SECOND * 60);
        let (forgetful, faithful) = (take_inputs(&input_log, N1), take_inputs(&input_log, N2));
        assert_eq!(disconnects(&forgetful), 1, "seed {seed}");
        assert_eq!(heartbeats_from(&forgetful, N2), [0; 0], "seed {seed}");
        assert_eq!(disconnects(&faithful), 0, "seed {seed}");
        assert_eq!(heartbeats_from(&faithful, N1), [0; 0], "seed {seed}");

        world.restart(N1);
        world.run_for(SECOND);
        let inputs = take_inputs(&input_log, N2);
        let lost = inputs.iter().position(|input| matches!(input, Input::Disconnected { .. }));
        let found = inputs.iter().position(|input| matches!(input, Input::Connected { .. }));
        assert!(lost.unwrap() < found.unwrap(), "{inputs:?}; seed {seed}");
        assert!(heartbeats_from(&inputs, N1).len() >= 5, "seed {seed}");
    }
}

/// A node retries a handshake that exceeds its timeout. The nodes connect soon if half of all
/// frames are seconds late, and never if all are.
#[test]
fn slow_handshakes_are_retried() {
    let mut tries = 0;
    for seed in all_seeds(20) {
        for (slow_per_mille, meet) in [(500, true), (1_000, false)] {
            let (builder, input_log) = toy_builder(seed, 2, ToyFault::None);
            let delay = Duration::from_millis(if meet { 1 } else { 2_600 });
            let slow = Duration::from_secs(15);
            let late = Network { delay, slow_per_mille, slow, ..Network::lan() };
            let mut world = builder.network(late).build();
            world.run_for(SECOND * 20);
            let inputs = [take_inputs(&input_log, N1), take_inputs(&input_log, N2)].concat();
            let is_connected = |input: &Input| matches!(input, Input::Connected { .. });
            tries += usize::from(inputs.iter().any(is_connected) == meet);
        }
    }
    assert!(tries >= 38, "{tries} of 40");
}
