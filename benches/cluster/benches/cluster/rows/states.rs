//! Measures moves of children with their states.

use crate::process::{Channel, Cluster};
use crate::protocol::{Options, Request};
use crate::rows::{COUNT, ReportRow, Row, row};

/// Measures the leave of a node that runs all children.
pub(super) fn moves(report: ReportRow<'_>) {
    let mut cluster = Cluster::start_observed(1);
    cluster.run(0, &Request::StartStateful { count: COUNT });
    cluster.join();
    cluster.await_converged();
    let before = cluster.traffic();
    let millis = cluster.run(0, &Request::Leave).nanos() / 1e6;
    let bytes = (cluster.traffic() - before) as f64 / COUNT as f64;
    report(row("move 10,000 children with 1 kB of state each to another node", millis, "ms"));
    report(row("… traffic for each child, in both directions", bytes, "bytes"));
}

/// Measures the rebalancing after a third node has joined, while one node calls all children.
pub(super) fn rebalancing(report: ReportRow<'_>) {
    let options = Options { rebalances: true, ..Options::default() };
    let mut cluster = Cluster::start_with(2, Channel::noise(), options);
    let count = 10 * COUNT;
    cluster.run(0, &Request::StartMovable { count });
    cluster.await_converged();
    cluster.join();
    cluster.await_converged();
    let (value, lost): (f64, f64) = cluster.nodes[0].call(&Request::Rebalance { count });
    let work = "rebalance 100,000 children with 1 kB of state to a third node, 5,000 calls/s";
    report(Row { target: "≥ 2,000", ..row(work, value, "children/s") });
    let work = "… calls that fail or take more than 1 s";
    report(Row { target: "0", ..row(work, lost * 1e6, "per million") });
}
