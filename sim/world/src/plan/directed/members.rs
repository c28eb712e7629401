//! Schedules that test membership: restarts, faulty links, wrong clocks and Byzantine nodes.

use ordu_sim::plan::Fault;
use ordu_sim::{Host, Topology};

use crate::base::network::byzantine::Byzantine;
use crate::base::pace::Pace;
use crate::plan::directed::script::{Script, first_alone};
use crate::plan::{ClientRequest, WorldFault};

/// A node with names and children restarts before the others detect its failure, and registers its
/// names again.
pub(super) fn quick_restart(script: &mut Script) {
    let host = script.any_host();
    script.spawn(host, "alias");
    script.start(host, Some("name"));
    script.wait_within((1, 2_000));
    script.kill_and_boot(host, (1, 2_500));
    script.wait_within((50, 3_000));
    script.spawn(host, "alias");
    script.start(host, Some("name"));
    script.wait_within((100, 10_000));
}

/// A node restarts repeatedly, and registers a name each time.
pub(super) fn crash_loop(script: &mut Script) {
    let host = script.any_host();
    for _ in 0..10 + script.below(20) {
        script.fault(Fault::Restart(host));
        script.wait_within((100, 2_000));
        script.spawn(host, "alias");
        script.wait_within((1, 300));
    }
    script.wait_until_detected();
}

/// All nodes restart repeatedly, so that some state is always being replicated. Most incarnations
/// write only the entries that every node writes.
pub(super) fn restart_storm(script: &mut Script) {
    let hosts = script.shuffled();
    script.start(hosts[0], Some("name"));
    script.wait_within((100, 2_000));
    for _ in 0..100 + script.below(200) {
        let host = script.any_host();
        script.fault(Fault::Restart(host));
        script.wait_within((100, 1_000));
        if script.one_in(20) {
            script.spawn(host, "alias");
        }
    }
    script.wait_until_detected();
}

/// A node returns at about the time at which the others forget it. Meanwhile they have terminated
/// its child and registered its names.
pub(super) fn late_return(script: &mut Script) {
    script.tuning().forget_after_ms = 4 * script.tuning().failure_timeout_ms + 8_000;
    let hosts = script.shuffled();
    let away = hosts[0];
    let other = hosts[1];
    let child = script.start(away, Some("name"));
    script.spawn(away, "alias");
    script.spawn(other, "other-alias");
    script.wait_within((100, 2_000));
    let freezes = script.one_in(2);
    script.fault(if freezes { Fault::Pause(away) } else { Fault::CrashSilently(away) });
    script.wait_until_detected();
    script.request(other, ClientRequest::Terminate { child });
    script.spawn(other, "alias");
    script.unregister(other, "other-alias");
    let left_ms = script.tuning().forget_after_ms - 4 * script.tuning().failure_timeout_ms;
    let around = script.below(4_000);
    script.wait(left_ms - 2_000 + around);
    script.fault(if freezes { Fault::Thaw(away) } else { Fault::Boot(away) });
    script.wait_until_detected();
}

/// A majority of the nodes crash almost simultaneously, and later restart almost simultaneously.
pub(super) fn mass_restart(script: &mut Script) {
    let hosts = script.shuffled();
    for (number, &host) in hosts.iter().enumerate() {
        script.start(host, Some(&format!("name-{number}")));
    }
    script.wait_within((100, 5_000));
    let most = hosts.len() / 2 + 1;
    for &host in &hosts[..most] {
        script.fault(Fault::Kill(host));
        wait_briefly(script);
    }
    script.wait_within((10, 10_000));
    for &host in &hosts[..most] {
        script.fault(Fault::Boot(host));
        wait_briefly(script);
    }
    script.wait_until_detected();
}

/// A machine that runs children crashes and never returns.
pub(super) fn lasting_death(script: &mut Script) {
    let hosts = script.shuffled();
    for number in 0..6 {
        script.start(hosts[number % hosts.len()], (number < 3).then_some("name"));
        script.wait_within((1, 300));
    }
    if script.has_lost_a_host() {
        return script.wait_until_detected();
    }
    let lost = hosts[0];
    script.spawn(lost, "alias");
    script.wait_within((10, 2_000));
    script.crash(lost);
    script.lose(lost);
    script.wait_until_detected();
}

/// A node leaves, with or without children, and in some runs returns much later. While it waits for
/// acknowledgements, it writes more entries, or one of its sessions ends.
pub(super) fn quiet_leave(script: &mut Script) {
    let hosts = script.shuffled();
    let host = hosts[0];
    for _ in 0..script.below(4) {
        script.start_anywhere(None);
    }
    let names = ["late-0", "late-1", "late-2", "late-3"];
    for name in names {
        script.spawn(host, name);
    }
    script.wait_within((1_000, 5_000));
    script.request(host, ClientRequest::Leave);
    if script.one_in(3) {
        script.wait_within((1, 200));
        script.fault(Fault::BreakSession(host, hosts[1]));
    } else {
        for name in names {
            script.wait_within((1, 60));
            script.unregister(host, name);
        }
    }
    script.wait_until_detected();
    if script.one_in(2) {
        script.fault(Fault::Boot(host));
        script.wait_until_detected();
    }
}

/// Waits for less than 20 milliseconds, and in half of the cases not at all.
fn wait_briefly(script: &mut Script) {
    let ms = script.below(2) * script.below(20);
    script.wait(ms);
}

/// One link is broken for a minute while children start.
pub(super) fn one_broken_link(script: &mut Script) {
    let hosts = script.shuffled();
    cut_for_a_minute(script, Topology::BrokenLink { a: hosts[0], b: hosts[1] });
}

/// For a minute, only the links of a majorities ring work.
pub(super) fn majorities_ring(script: &mut Script) {
    cut_for_a_minute(script, Topology::MajoritiesRing);
}

fn cut_for_a_minute(script: &mut Script, shape: Topology) {
    let cut = if script.one_in(3) { Fault::Disconnect } else { Fault::Cut };
    for number in 0..6 {
        script.start_anywhere(Some(&format!("name-{number}")));
    }
    script.wait_within((1, 2_000));
    script.fault(cut(shape.clone()));
    for number in 3..9 {
        script.wait(10_000);
        script.start_anywhere(Some(&format!("name-{number}")));
    }
    script.fault(Fault::Restore(shape));
    script.wait_until_detected();
}

/// A link fails and recovers repeatedly, each time for about the failure timeout.
pub(super) fn flapping_link(script: &mut Script) {
    let hosts = script.shuffled();
    let mut link = Topology::BrokenLink { a: hosts[0], b: hosts[1] };
    if script.one_in(2) {
        link = first_alone(&hosts);
    }
    for number in 0..6 {
        script.start(hosts[number % hosts.len()], Some(&format!("name-{number}")));
    }
    let timeout = script.tuning().failure_timeout_ms;
    for _ in 0..8 {
        script.fault(Fault::Cut(link.clone()));
        script.wait_within((timeout / 4, 2 * timeout));
        script.fault(Fault::Restore(link.clone()));
        script.wait_within((timeout / 8, 2 * timeout));
    }
    script.wait_until_detected();
}

/// Sessions end at one side only, one after the other, while names are registered and children
/// start.
pub(super) fn half_open(script: &mut Script) {
    for number in 0..8 {
        let hosts = script.shuffled();
        script.fault(WorldFault::HalfOpen(hosts[0], hosts[1]));
        script.wait_within((1, 1_000));
        script.spawn(hosts[0], &format!("alias-{}", number % 3));
        script.start(hosts[1], Some(&format!("name-{number}")));
        script.wait_within((10, 6_000));
    }
    script.wait_until_detected();
}

/// One machine is slow for half a minute, while children start and names are registered.
pub(super) fn slow_node(script: &mut Script) {
    let hosts = script.shuffled();
    let times = 20 + u32::try_from(script.below(80)).expect("value in range");
    script.fault(WorldFault::SetPace(hosts[0], Pace::slowed(times)));
    for number in 0..15 {
        let host = script.any_host();
        script.start(host, Some(&format!("name-{number}")));
        script.spawn(host, &format!("alias-{}", number % 4));
        script.wait(2_000);
    }
    script.fault(WorldFault::SetPace(hosts[0], Pace::full()));
    script.wait_until_detected();
}

/// Wall clocks jump ahead and back while a name changes its owner. Some jumps are too small for
/// nodes to report.
pub(super) fn wall_strobe(script: &mut Script) {
    for _ in 0..12 {
        let host = script.any_host();
        let far = i64::try_from(script.below(3)).expect("value in range") * 250;
        let offset_ms = script.one_of(&[0, far, -far, 3_600_000]);
        script.fault(Fault::WallOffset(host, offset_ms));
        script.wait_within((10, 1_500));
        script.spawn(host, "alias");
        script.wait_within((10, 1_500));
        script.unregister(host, "alias");
    }
    for host in script.shuffled() {
        script.fault(Fault::WallOffset(host, 0));
    }
    script.wait_until_detected();
}

/// A machine sends Byzantine messages of every kind while names are registered and children start.
/// At times its clock is far off during a handshake, or a node restarts.
pub(super) fn byzantine_node(script: &mut Script) {
    let hosts = script.shuffled();
    let byzantine_node = hosts[0];
    for number in 0..4 {
        script.start(hosts[number % hosts.len()], Some(&format!("name-{number}")));
    }
    script.wait_within((1_000, 3_000));
    for number in 0..20 + script.below(20) {
        let to = script.one_of(&hosts[1..]);
        let byzantine = script.one_of(&Byzantine::ALL);
        match script.below(20) {
            0 => reconnect_with_wrong_clock(script, byzantine_node, to),
            1 => script.fault(Fault::Restart(to)),
            2 => script.fault(Fault::Restart(byzantine_node)),
            _ => script.fault(WorldFault::Byzantine(byzantine_node, to, byzantine)),
        }
        script.wait_within((1, 2_000));
        match script.below(6) {
            0 => drop(script.spawn(to, &format!("alias-{}", number % 4))),
            1 => drop(script.start(to, None)),
            2 => script.unregister(to, &format!("alias-{}", number % 4)),
            _ => {}
        }
    }
    script.wait_until_detected();
}

/// Sets the clock of the Byzantine node an hour ahead while it opens a new session.
fn reconnect_with_wrong_clock(script: &mut Script, byzantine_node: Host, to: Host) {
    script.fault(Fault::WallOffset(byzantine_node, 3_600_000));
    script.wait_within((1_100, 2_000));
    script.fault(Fault::BreakSession(byzantine_node, to));
    script.wait_within((100, 3_000));
    script.fault(Fault::WallOffset(byzantine_node, 0));
}
