//! Measures starts of children, and the failover after the failure of a node.

use std::time::Duration;

use ordu_bench::Work;

use crate::process::Cluster;
use crate::protocol::Request::Await;
use crate::protocol::{Census, Condition, Request, id, wall_nanos};
use crate::rows::{ReportRow, Row, row};

pub(super) fn on_one_node(report: ReportRow<'_>) {
    let work = Work::Starts.title();
    let value = Cluster::start(1).nodes[0].call(&Request::Measure(Work::Starts));
    report(Row { work, value, unit: "children/s", target: "≥ 1/8 of bare tokio" });
}

pub(super) fn on_three_nodes(report: ReportRow<'_>) {
    let work = Work::StartsOnThreeNodes.title();
    let value = Cluster::start(3).nodes[0].call(&Request::Measure(Work::StartsOnThreeNodes));
    report(Row { work, value, unit: "children/s", target: "≥ 1/25 of bare tokio" });

    let (_, value) = memory_and_failover(3_000);
    let work = "SIGKILL one of three nodes, 3,000 children, until all run again";
    report(Row { work, value, unit: "ms", target: "≤ 150 after the connection closes" });
}

/// Measures what `docs/src/limits.md` reports of children.
pub(super) fn capacity(report: ReportRow<'_>) {
    for children in [10_000, 100_000, 1_000_000] {
        let (megabytes, failover) = memory_and_failover(children);
        report(row(&format!("{children} children"), megabytes, "MB on each of three nodes"));
        report(row("… SIGKILL one, until all run again", failover, "ms"));
    }
}

/// Starts `children` on three nodes, and kills one. Returns the resident megabytes of that node,
/// and the milliseconds until all children run again.
fn memory_and_failover(children: usize) -> (f64, f64) {
    let mut cluster = Cluster::start(3);
    cluster.run(0, &Request::Start { count: children, concurrency: 64 });
    cluster.await_converged();
    let recovery = cluster.begin(0..2, &Await(Condition::RunningWithout(id(2))));
    // The survivors list the children meanwhile. Besides, a node waits longer before it redials a
    // peer if the session was shorter than a heartbeat interval.
    std::thread::sleep(Duration::from_secs(1));
    let megabytes = cluster.nodes[2].process.memory("VmRSS") as f64 / 1e6;
    let began = wall_nanos();
    cluster.nodes.pop();
    (megabytes, recovery().saturating_sub(began) as f64 / 1e6)
}

/// Measures the resident memory that a child takes on members that do not run it.
pub(super) fn memory(report: ReportRow<'_>) {
    let count = 100_000;
    let mut cluster = Cluster::start(2);
    let empty = cluster.nodes[1].process.memory("VmRSS");
    cluster.run(0, &Request::StartNamed { count });
    let mut measure_last = |cluster: &Cluster, work| {
        cluster.await_converged();
        let node = cluster.nodes.last().expect("the cluster has nodes");
        let growth = node.process.memory("VmRSS").saturating_sub(empty);
        let census: Census = node.call(&Request::Census);
        assert_eq!((census.running, census.processes), (count, 0));
        let value = growth as f64 / count as f64;
        report(Row { work, value, unit: "bytes each", target: "≤ 1,000" });
    };
    measure_last(&cluster, "resident memory of a member that runs none of 100k named children");
    cluster.join();
    measure_last(&cluster, "… of a member that joins afterwards");
}
