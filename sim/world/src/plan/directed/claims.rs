//! Schedules that test what nodes claim: names, children and leases.

use std::time::Duration;

use ordu_core::Restart;
use ordu_sim::plan::Fault;
use ordu_sim::{Host, Network, Topology};

use crate::plan::directed::script::{Script, first_alone};
use crate::plan::leases::Leases;
use crate::plan::{ClientRequest, WorldFault};

/// Both sides of a network partition register the same name, for children or for unsupervised
/// processes. Soon after the partition heals, one of the owners crashes, freezes or restarts. Over
/// many seeds, this interrupts every stage of conflict resolution.
pub(super) fn conflict_then_death(script: &mut Script) {
    let hosts = script.shuffled();
    let (left, right) = hosts.split_at(1 + script.below(2) as usize);
    let a = left[0];
    let b = right[0];
    let split = Topology::Split { left: left.to_vec(), right: right.to_vec() };
    script.fault(Fault::Cut(split.clone()));
    script.wait_until_detected();
    if script.one_in(2) {
        script.start(a, Some("name"));
        script.wait_within((1, 1_000));
        script.start(b, Some("name"));
    } else {
        script.spawn(a, "alias");
        script.wait_within((1, 1_000));
        script.spawn(b, "alias");
    }
    script.wait(500);
    script.fault(Fault::Restore(split));
    script.wait_within((1, 4_000));
    let victim = if script.one_in(2) { a } else { b };
    match script.below(4) {
        0 => script.fault(Fault::Restart(victim)),
        1 => script.freeze(victim, (100, 8_000)),
        2 => script.fault(Fault::CrashSilently(victim)),
        _ => script.fault(Fault::Kill(victim)),
    }
    script.wait_until_detected();
    script.fault(Fault::Boot(victim));
    script.wait_until_detected();
}

/// Three isolated nodes register the same names. After they reconnect, one of them unregisters a
/// name and registers it again.
pub(super) fn three_way_conflict(script: &mut Script) {
    let hosts = script.shuffled();
    script.fault(Fault::Cut(Topology::Isolated));
    script.wait_until_detected();
    for &host in &hosts[..3] {
        script.spawn(host, "alias");
        script.wait_within((1, 300));
        script.start(host, Some("name"));
    }
    script.wait(500);
    // In half of the cases, two of the nodes reconnect before the third does.
    if script.one_in(2) {
        let first = first_alone(&hosts);
        script.fault(Fault::Cut(first.clone()));
        script.fault(Fault::Restore(Topology::Isolated));
        script.wait_within((10, 6_000));
        script.fault(Fault::Restore(first));
    } else {
        script.fault(Fault::Restore(Topology::Isolated));
    }
    script.wait_within((1, 3_000));
    let host = hosts[script.below(3) as usize];
    script.unregister(host, "alias");
    script.wait_within((1, 500));
    script.spawn(host, "alias");
    script.wait_until_detected();
}

/// On each side of a network partition, one process holds the same two names. After the partition
/// heals, each process must keep both names or neither, and both names must have an owner.
pub(super) fn crossing_names(script: &mut Script) {
    let hosts = script.shuffled();
    let a = hosts[0];
    let b = hosts[1];
    let split = first_alone(&hosts);
    script.fault(Fault::Cut(split.clone()));
    script.wait_until_detected();
    let first = script.spawn(a, "left");
    let second = script.spawn(b, "right");
    script.wait_within((1, 2_000));
    script.register(a, first, "right");
    script.wait_within((1, 2_000));
    script.register(b, second, "left");
    script.wait(500);
    script.fault(Fault::Restore(split));
    script.wait_until_detected();
}

/// A name changes its owner repeatedly while the network delivers old frames again and nodes
/// restart.
pub(super) fn hoarded_names(script: &mut Script) {
    script.fault(Fault::SetNetwork(Network::withholding()));
    for _ in 0..6 {
        let host = script.any_host();
        script.spawn(host, "alias");
        script.wait_within((50, 2_000));
        script.unregister(host, "alias");
        script.wait_within((50, 2_000));
        if script.one_in(3) {
            let host = script.any_host();
            script.fault(Fault::Restart(host));
            script.wait_within((50, 5_000));
        }
    }
    script.wait_within((5_000, 60_000));
    script.fault(Fault::ResetNetwork);
}

/// A node repeatedly unregisters and registers a name for a process on another node, while the
/// network duplicates half of the frames and delivers some of them seconds late.
pub(super) fn hoarded_forwards(script: &mut Script) {
    let hosts = script.shuffled();
    let owner = hosts[0];
    let other = hosts[1];
    let process = script.spawn(owner, "alias");
    script.wait(1_000);
    let slow = Duration::from_secs(10);
    script.fault(Fault::SetNetwork(Network {
        slow_per_mille: 300,
        slow,
        ..Network::duplicating()
    }));
    for _ in 0..6 {
        script.unregister(other, "alias");
        script.wait_within((500, 4_000));
        script.register(other, process, "alias");
        script.wait_within((500, 4_000));
    }
    script.unregister(other, "alias");
    script.wait_within((10_000, 30_000));
    script.fault(Fault::ResetNetwork);
}

/// A node accepts children and stops a moment later, before or after it has replicated them.
pub(super) fn accept_then_death(script: &mut Script) {
    let host = script.any_host();
    for name in [None, Some("name-1"), Some("name-2")] {
        script.start(host, name);
    }
    script.wait_within((1, 200));
    script.crash(host);
    script.wait_within((10, 8_000));
    script.fault(Fault::Boot(host));
    script.wait_until_detected();
}

/// A node terminates children and stops a moment later. The node that runs some of them may be
/// frozen meanwhile.
pub(super) fn end_then_death(script: &mut Script) {
    let hosts = script.shuffled();
    let children: Vec<u32> = hosts.iter().map(|&host| script.start(host, None)).collect();
    script.wait(1_000);
    let ender = hosts[0];
    let silent = hosts[1];
    if script.one_in(2) {
        script.fault(Fault::Pause(silent));
        script.wait_within((1, 5_000));
    }
    for child in children {
        script.request(ender, ClientRequest::Terminate { child });
    }
    script.wait_within((1, 500));
    script.fault(Fault::Kill(ender));
    script.wait_within((10, 6_000));
    script.fault(Fault::Thaw(silent));
    script.fault(Fault::Boot(ender));
    script.wait_until_detected();
}

/// A machine freezes for about the time until failover, and thaws while its children start
/// elsewhere.
pub(super) fn thaw_onto_takeover(script: &mut Script) {
    let hosts = script.shuffled();
    for (number, &host) in hosts.iter().enumerate() {
        script.start(host, Some(&format!("name-{number}")));
        script.start(host, None);
    }
    script.wait(1_000);
    let frozen = hosts[0];
    script.fault(Fault::Pause(frozen));
    let timeout = script.tuning().failure_timeout_ms;
    let more = script.below(timeout);
    script.wait(timeout - 500 + more);
    script.fault(Fault::Thaw(frozen));
    script.wait_within((1, 2_000));
    if script.one_in(3) {
        script.fault(Fault::Restart(hosts[1]));
    }
    script.wait_until_detected();
}

/// A node with children that cannot merge is cut off or frozen. Users change most of their
/// replacements, and now and then an original. Another node may restart while the copies meet.
pub(super) fn idle_originals(script: &mut Script) {
    let hosts = script.shuffled();
    let start = |host: &Host| script.start_kind(*host, "register", Restart::Permanent, None);
    let children = Vec::from_iter(hosts.iter().cycle().take(8).map(start));
    script.wait(1_500);
    let split = first_alone(&hosts);
    let (fault, repair) = if script.one_in(3) {
        (Fault::Pause(hosts[0]), Fault::Thaw(hosts[0]))
    } else {
        (Fault::Cut(split.clone()), Fault::Restore(split))
    };
    script.fault(fault);
    script.wait_until_detected();
    for child in children {
        for (host, times) in [(hosts[1], 3), (hosts[0], 1)] {
            if script.below(4) < times {
                script.request(host, ClientRequest::CallChild { child });
            }
        }
    }
    script.wait_within((1, 2_000));
    script.fault(repair);
    script.wait_within((1, 2_000));
    if script.one_in(4) {
        script.fault(Fault::Restart(hosts[1]));
    }
    script.wait_until_detected();
}

/// A node that runs children leaves. While it does, it crashes, freezes, or is partitioned.
pub(super) fn leave_interrupted(script: &mut Script) {
    let host = script.any_host();
    for number in 0..6 {
        script.start_anywhere((number % 2 == 0).then_some(&format!("name-{number}")));
    }
    script.wait(1_500);
    script.request(host, ClientRequest::Leave);
    script.wait_within((1, 1_500));
    let others = script.shuffled().into_iter().filter(|&other| other != host).collect();
    let split = Topology::Split { left: vec![host], right: others };
    match script.below(3) {
        0 => script.fault(Fault::Kill(host)),
        1 => {
            script.fault(Fault::Cut(split.clone()));
            script.wait_within((100, 15_000));
            script.fault(Fault::Restore(split));
        }
        _ => script.freeze(host, (100, 8_000)),
    }
    script.wait_until_detected();
    script.fault(Fault::Boot(host));
    script.wait_until_detected();
}

/// Children with every restart policy complete one after the other. In half of the cases a node
/// restarts a moment later.
pub(super) fn done_children(script: &mut Script) {
    let restarts = [Restart::Permanent, Restart::Transient, Restart::Temporary];
    let hosts = script.shuffled();
    let mut children = Vec::new();
    for number in 0..6 {
        let host = hosts[number % hosts.len()];
        let restart = restarts[number % restarts.len()];
        children.push(script.start_kind(host, "counter", restart, None));
    }
    script.wait(1_000);
    for child in children {
        script.fault(WorldFault::FinishChild(child));
        script.wait_within((1, 500));
    }
    if script.one_in(2) {
        script.fault(Fault::Restart(hosts[0]));
    }
    script.wait_until_detected();
}

/// One machine alone supports one kind of child, and all others support another. Then a machine
/// crashes for a while.
pub(super) fn mixed_kinds(script: &mut Script) {
    let hosts = script.shuffled();
    let others = hosts[1..].iter().map(|&host| (host, "ok"));
    script.remove_kinds([(hosts[0], "counter")].into_iter().chain(others));
    for number in 0..8 {
        let kind = if number % 2 == 0 { "counter" } else { "ok" };
        let host = script.any_host();
        script.start_kind(host, kind, Restart::Permanent, None);
    }
    script.wait_within((100, 3_000));
    let host = script.any_host();
    script.kill_and_boot(host, (10, 10_000));
    script.wait_until_detected();
}

/// The cluster has more children than slots, and some slots belong to children that keep failing.
/// Each slot that a restart of a node or a termination frees must go to a waiting child.
pub(super) fn crowded_cluster(script: &mut Script) {
    let slots = 1 + script.below(3) as usize;
    let slots = *script.tuning().max_children.get_or_insert(slots);
    let hosts = script.shuffled();
    for &host in &hosts {
        let kind = script.one_of(&["crash-after-50ms", "ends-after-50ms", "never-starts"]);
        script.start_kind(host, kind, Restart::Permanent, None);
        script.wait_within((1, 500));
    }
    if script.one_in(8) {
        // An unsupervised process takes no slot.
        script.spawn(hosts[0], "alias");
    }
    let requesters = hosts.iter().cycle().take(slots * hosts.len());
    let children = Vec::from_iter(requesters.map(|&host| script.start(host, None)));
    script.wait_within((100, 5_000));
    let child = script.one_of(&children);
    script.request(hosts[1], ClientRequest::Terminate { child });
    if script.one_in(2) {
        script.kill_and_boot(hosts[2], (10, 10_000));
    }
    script.wait_until_detected();
}

/// A partitioned node terminates children and then crashes. The terminations that it acknowledged
/// must hold.
pub(super) fn isolated_terminate(script: &mut Script) {
    let hosts = script.shuffled();
    let children = Vec::from_iter(hosts.iter().cycle().take(8).map(|&to| script.start(to, None)));
    script.wait(1_500);
    let split = first_alone(&hosts);
    script.fault(Fault::Cut(split.clone()));
    script.wait_within((1, 100));
    for child in children {
        script.request(hosts[0], ClientRequest::Terminate { child });
    }
    script.wait_within((10, 1_000));
    script.fault(Fault::Kill(hosts[0]));
    script.fault(Fault::Restore(split));
    script.wait_within((10, 6_000));
    script.fault(Fault::Boot(hosts[0]));
    script.wait_until_detected();
}

/// The name of the child that all nodes start.
const CONTENDED: &str = "name-1";

/// Sets up voters, clocks that differ as much as the configuration allows, and children under
/// leases.
fn set_up_leases(script: &mut Script) {
    if script.leases().is_some() {
        return;
    }
    let voters = [3, 3, script.hosts()][script.below(3) as usize];
    *script.leases() = Some(Leases { voters: voters.min(script.hosts()), ..Leases::usual() });
    script.draw_clocks(&[10_000, -10_000, 10_000, -10_000, 0]);
    script.wait(6_000);
    for number in 0..8 {
        script.start_anywhere((number % 4 == 0).then_some(format!("name-{number}")).as_deref());
    }
    script.wait(2_000);
}

/// Restarts `hosts` in turn, with at most `within` milliseconds in between.
fn restart_in_turn(script: &mut Script, hosts: &[Host], within: u64) {
    for &host in hosts {
        script.fault(Fault::Restart(host));
        script.wait_within((1, within));
    }
}

/// A lease holder is partitioned from all voters, and some of these restart and forget the leases
/// that they granted.
pub(super) fn isolate_holder(script: &mut Script) {
    set_up_leases(script);
    let hosts = script.shuffled();
    let holder = hosts[0];
    let others = hosts[1..].to_vec();
    let shape = match script.below(3) {
        0 => Topology::OneWay { from: vec![holder], to: others.clone() },
        1 => Topology::OneWay { from: others.clone(), to: vec![holder] },
        _ => Topology::Split { left: vec![holder], right: others.clone() },
    };
    script.fault(Fault::Cut(shape.clone()));
    script.wait_within((1, 4_000));
    let bounced = 1 + script.below(u64::from(script.hosts()) - 1) as usize;
    restart_in_turn(script, &others[..bounced.min(others.len())], 300);
    if script.one_in(2) {
        script.freeze(holder, (100, 9_000));
    }
    script.wait_within((500, 12_000));
    script.fault(Fault::Restore(shape));
    script.wait_until_detected();
}

/// A lease holder freezes until about the end of its leases, or while it requests one, and then
/// continues.
pub(super) fn freeze_holder(script: &mut Script) {
    set_up_leases(script);
    let hosts = script.shuffled();
    let lease = script.leases().map_or(0, |leases| leases.lease_ms);
    for &host in &hosts[..2] {
        script.fault(Fault::Pause(host));
        let length = lease - 700 + script.below(1_800);
        script.wait(length);
        script.fault(Fault::Thaw(host));
        script.wait_within((1, 3_000));
    }
    script.wait_until_detected();
}

/// Most voters restart at once while children run under leases. In some runs a lease holder
/// crashes, too.
pub(super) fn bounce_voters(script: &mut Script) {
    set_up_leases(script);
    let hosts = script.shuffled();
    let spared = 1 + usize::from(script.one_in(2));
    restart_in_turn(script, &hosts[spared.min(hosts.len() - 1)..], 50);
    script.wait_within((10, 6_000));
    if script.one_in(2) {
        script.kill_and_boot(hosts[0], (10, 8_000));
    }
    script.wait_until_detected();
}

/// Links are cut so that either several groups of nodes each reach a majority of the voters, or no
/// group does.
pub(super) fn split_votes(script: &mut Script) {
    set_up_leases(script);
    let hosts = script.shuffled();
    let shape = match script.below(5) {
        0 => Topology::BrokenLink { a: hosts[0], b: hosts[1] },
        1 => Topology::MajoritiesRing,
        2 => Topology::Bridge { bridge: hosts[0] },
        3 => Topology::Isolated,
        _ => Topology::Ring,
    };
    script.fault(Fault::Cut(shape.clone()));
    for number in 8..12 {
        script.wait_within((200, 5_000));
        script.start_anywhere(Some(&format!("name-{number}")));
    }
    if script.one_in(2) {
        script.fault(Fault::Restart(hosts[1]));
        script.wait_within((10, 6_000));
    }
    script.fault(Fault::Restore(shape));
    script.wait_until_detected();
}

/// The network delivers lease requests and replies again much later, after their senders have
/// restarted or another node has obtained the lease.
pub(super) fn hoarded_leases(script: &mut Script) {
    set_up_leases(script);
    let withholding = Network { withheld_per_mille: 200, ..Network::lossy() };
    script.fault(Fault::SetNetwork(withholding));
    let hosts = script.shuffled();
    for &host in &hosts[..2] {
        script.wait_within((500, 4_000));
        match script.below(3) {
            0 => script.fault(Fault::Restart(host)),
            1 => script.freeze(host, (1_000, 7_000)),
            _ => script.kill_and_boot(host, (10, 7_000)),
        }
    }
    script.wait_within((1_000, 30_000));
    script.fault(Fault::ResetNetwork);
    script.wait_until_detected();
}

/// A node starts a named child, and is partitioned or frozen, while the other nodes start that
/// child repeatedly. In some runs one of these restarts, too.
pub(super) fn contended_names(script: &mut Script) {
    set_up_leases(script);
    for _ in 0..2 {
        let hosts = script.shuffled();
        let holder = hosts[0];
        let others = hosts[1..].to_vec();
        script.start(holder, Some(CONTENDED));
        script.wait_within((300, 1_500));
        let shape = match script.below(3) {
            0 => Some(Topology::OneWay { from: vec![holder], to: others.clone() }),
            1 => Some(Topology::Split { left: vec![holder], right: others.clone() }),
            _ => None,
        };
        script.fault(shape.clone().map_or(Fault::Pause(holder), Fault::Cut));
        script.wait_within((1_500, 4_000));
        if script.one_in(3) {
            restart_in_turn(script, &others[..1], 100);
        }
        for &host in others.iter().chain(&others) {
            script.start(host, Some(CONTENDED));
            script.wait_within((10, 1_200));
        }
        script.fault(shape.map_or(Fault::Thaw(holder), Fault::Restore));
        script.wait_within((500, 6_000));
    }
    script.wait_until_detected();
}
