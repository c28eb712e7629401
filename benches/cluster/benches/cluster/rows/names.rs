//! Measures names: registration, lookup, replication, and recovery from a network split.

use std::time::Duration;

use crate::process::Cluster;
use crate::protocol::Request::Await;
use crate::protocol::{Condition, Request, wall_nanos};
use crate::rows::{COUNT, Measurement, ReportRow, Row};
use crate::table::percentile;

pub(super) const ALL: &[Measurement] = &[
    on_one_node,
    lookups,
    large_registry,
    on_three_nodes,
    joining_node,
    conflicts_after_split,
    recovery_after_split,
];

const LARGE_COUNT: usize = 100_000;
/// The number of names on one or both sides of a network split.
const SPLIT_COUNT: usize = 1_000;

/// Registers names on the first node. Returns the mean time for each in microseconds.
fn register(cluster: &Cluster, prefix: &str, count: usize, concurrency: usize) -> f64 {
    let request = Request::Register { prefix: prefix.to_owned(), count, concurrency };
    cluster.run(0, &request).nanos() / count as f64 / 1e3
}

fn on_one_node(report: ReportRow<'_>) {
    let cluster = Cluster::start(1);
    let value = register(&cluster, "one/", COUNT, 1);
    let work = "register 10k names, one node, one at a time";
    report(Row { work, value, unit: "µs each", target: "≤ 1/10 of Syn" });
    let value = register(&cluster, "many/", COUNT, 64);
    let work = "register 10k names, one node, 64 in parallel";
    report(Row { work, value, unit: "µs each", target: "≤ 3" });
    // The prefixes from 10 to 99 match 111 names each.
    let select = Request::Select { prefix: "one/".to_owned(), count: 100, rounds: 100 };
    let work = "lookup by prefix, 20k names, about 100 matches";
    let value = cluster.nodes[0].call(&select);
    report(Row { work, value, unit: "ns per name", target: "≤ 3 × a lookup" });
}

fn lookups(report: ReportRow<'_>) {
    let prefix = || "there/".to_owned();
    let cluster = Cluster::start(1);
    register(&cluster, "there/", LARGE_COUNT, 64);
    let bare = Request::LookupInMap { prefix: prefix(), count: LARGE_COUNT, rounds: 10 };
    let work = "lookup in a plain concurrent map (papaya), 100k names";
    let value = cluster.nodes[0].call(&bare);
    report(Row { work, value, unit: "ns", target: "baseline" });
    let mut look_up = |work, writes| {
        let lookup = Request::Lookup { prefix: prefix(), count: LARGE_COUNT, rounds: 10, writes };
        let value = cluster.nodes[0].call(&lookup);
        report(Row { work, value, unit: "ns", target: "≤ 1.5 × the plain map" });
    };
    look_up("lookup of a local name, 100k names", false);
    look_up("… during 10,000 writes per second", true);
}

fn large_registry(report: ReportRow<'_>) {
    const MILLION: usize = 1_000_000;
    let cluster = Cluster::start(1);
    let value = register(&cluster, "at-once/", LARGE_COUNT, LARGE_COUNT) * LARGE_COUNT as f64 / 1e3;
    let work = "100k registrations, one node, all in parallel";
    let target = "all within their deadline of 5 s";
    report(Row { work, value, unit: "ms until the last answer", target });
    register(&cluster, "million/", MILLION - LARGE_COUNT, 64);
    let value = register(&cluster, "beside/", COUNT, 64);
    let work = "register 10k names after a million others, one node, 64 in parallel";
    report(Row { work, value, unit: "µs each", target: "≤ 3, as in an empty registry" });
}

fn joining_node(report: ReportRow<'_>) {
    let mut cluster = Cluster::start_observed(1);
    let began = wall_nanos();
    cluster.join();
    let alone = wall_nanos() - began;
    let work = "start a process and its node, join another node, until ready";
    report(Row { work, value: alone as f64 / 1e6, unit: "ms", target: "baseline of the next row" });

    let mut cluster = Cluster::start_observed(1);
    register(&cluster, "there/", LARGE_COUNT, 64);
    let sent = cluster.traffic();
    let began = wall_nanos();
    cluster.join();
    let ready = wall_nanos() - began;
    let all = cluster.run(1, &Await(Condition::Names(LARGE_COUNT))).ended - began;
    let sent = cluster.traffic() - sent;
    let work = "… the other node has 100k names, until ready";
    report(Row { work, value: ready as f64 / 1e6, unit: "ms", target: "≤ 500" });
    let work = "… until it has all names";
    report(Row { work, value: all as f64 / 1e6, unit: "ms", target: "≤ 500" });
    let work = "… bytes on the wire, both nodes together";
    let value = sent as f64 / LARGE_COUNT as f64;
    report(Row { work, value, unit: "bytes per name", target: "≤ 45 + name (12)" });
}

fn conflicts_after_split(report: ReportRow<'_>) {
    let cluster = Cluster::start_observed(2);
    cluster.cut(1);
    cluster.await_members(1);
    let spawn_named = Request::SpawnNamed { prefix: "both/".to_owned(), count: SPLIT_COUNT };
    // The processes of the second node are younger, so they lose.
    cluster.run(0, &spawn_named);
    // A node reads its wall clock in steps, so ages that are close can be in either order.
    std::thread::sleep(Duration::from_millis(200));
    cluster.run(1, &spawn_named);
    let healed = cluster.heal();
    let met = cluster.await_members(2);
    let last_stopped = cluster.run(1, &Await(Condition::Stopped(SPLIT_COUNT))).ended;
    let work = "1,000 names on both sides of a split, heal, until the last loser is told to stop";
    let value = last_stopped.saturating_sub(met) as f64 / 1e6;
    report(Row { work, value, unit: "ms after the sides meet", target: "≤ 50" });
    report_reconnect_time(report, healed, met);
}

/// Measures how fast a node sees the names of another node again after a network split.
fn recovery_after_split(report: ReportRow<'_>) {
    let cluster = Cluster::start_observed(2);
    register(&cluster, "behind/", SPLIT_COUNT, 64);
    cluster.run(1, &Await(Condition::Names(SPLIT_COUNT)));
    cluster.cut(1);
    cluster.await_members(1);
    let sent = cluster.traffic();
    let healed = cluster.heal();
    let met = cluster.await_members(2);
    let found = cluster.run(1, &Await(Condition::Names(SPLIT_COUNT))).ended;
    let sent = cluster.traffic() - sent;
    let work = "1,000 names behind a split, heal, until all are found again";
    let value = found.saturating_sub(met) as f64 / 1e6;
    report(Row { work, value, unit: "ms after the sides meet", target: "≤ 10" });
    let work = "… bytes on the wire, both nodes together";
    report(Row { work, value: sent as f64, unit: "bytes", target: "no names are sent" });
    report_reconnect_time(report, healed, met);
}

/// Reports how long two nodes took to see each other again. They send a greeting every 500 ms until
/// it is answered.
fn report_reconnect_time(report: ReportRow<'_>, healed: u64, met: u64) {
    let work = "… from the heal until the sides meet";
    let value = met.saturating_sub(healed) as f64 / 1e6;
    report(Row { work, value, unit: "ms", target: "≤ 500, one greeting interval" });
}

/// Measures how fast names of one node reach two others, and the cost in bytes and memory.
fn on_three_nodes(report: ReportRow<'_>) {
    let cluster = Cluster::start_observed(3);
    let visible_us = measure_visibility(&cluster);
    let visible = "one name visible on both peers";
    let value = percentile(visible_us.clone(), 50);
    let target = "≤ 5 × a remote call of bare tokio";
    report(Row { work: visible, value, unit: "µs median", target });
    let value = percentile(visible_us.clone(), 99);
    report(Row { work: visible, value, unit: "µs p99", target: "≤ 5,000" });

    let known = visible_us.len();
    let resident = cluster.nodes[2].process.memory("VmRSS");
    let sent = cluster.traffic();
    let prefix = "spread/".to_owned();
    let names = Await(Condition::Names(known + COUNT));
    let arrival = cluster.begin(1..3, &names);
    let began = wall_nanos();
    register(&cluster, &prefix, COUNT, 64);
    let ended = arrival();
    let work = "10k names on one node, until two other nodes have all";
    let value = ended.saturating_sub(began) as f64 / 1e6;
    report(Row { work, value, unit: "ms", target: "≤ 100" });
    cluster.await_converged();
    let sent = cluster.traffic() - sent;
    let work = "… bytes on the wire, all nodes together";
    let value = sent as f64 / (2 * COUNT) as f64;
    report(Row { work, value, unit: "bytes per name and peer", target: "≤ 45 + name (11)" });
    let resident = cluster.nodes[2].process.memory("VmRSS").saturating_sub(resident);
    let value = resident as f64 / COUNT as f64;
    let target = "≤ 600 + name (11), later 300";
    report(Row { work: "… memory on a peer", value, unit: "bytes per name", target });
    let lookup = Request::Lookup { prefix, count: COUNT, rounds: 20, writes: false };
    let work = "lookup of a remote name, 10k names";
    let value = cluster.nodes[2].call(&lookup);
    report(Row { work, value, unit: "ns", target: "the same as local" });
    let work = "idle, three nodes, 10k names";
    let value = cluster.idle_traffic() / 2.0;
    report(Row { work, value, unit: "bytes/s per link", target: "≤ 500" });
}

/// Registers names one by one. Returns how long each took to become visible on both peers, in
/// microseconds.
fn measure_visibility(cluster: &Cluster) -> Vec<f64> {
    const TIMES: usize = 100;
    let measure = |time| {
        let prefix = format!("visible/{time}/");
        let arrival = cluster.begin(1..3, &Await(Condition::Name(format!("{prefix}0"))));
        // By then, both peers have started to wait.
        std::thread::sleep(Duration::from_millis(2));
        let began = wall_nanos();
        register(cluster, &prefix, 1, 1);
        arrival().saturating_sub(began) as f64 / 1e3
    };
    (0..TIMES).map(measure).collect()
}
