//! Measures calls and one-way messages, within a node and between two nodes.

use crate::comparison::Work;
use crate::process::Cluster;
use crate::protocol::Request;
use crate::rows::{ReportRow, Row, compare};

/// Measures messages from the first of two nodes.
pub(super) fn on_two_nodes(report: ReportRow<'_>) {
    let mut cluster = Cluster::start(2);
    for (work, to, unit, target) in [
        (Work::LocalCall, "n1", "µs", "≤ 1.5 × bare tokio, and less than ractor and kameo"),
        (Work::LocalCalls, "n1", "calls/s", "more than ractor and kameo"),
        (Work::RemoteCall, "n2", "µs", "≤ 1.3 × bare tokio"),
        (Work::RemoteCalls, "n2", "calls/s", "≥ 5 × ractor"),
    ] {
        let (value, _) = compare(&mut cluster, work, to);
        report(Row { work: work.title(), value, unit, target, peers: "" });
    }
    let value = cluster.nodes[0].call(&Request::CallByName).nanos() / 1e3;
    report(Row { work: "local call by name", value, unit: "µs", target: "none", peers: "" });
    let work = Work::RemoteSends;
    let (value, lost) = compare(&mut cluster, work, "n2");
    let target = "≥ 1,000,000";
    report(Row { work: work.title(), value, unit: "messages/s", target, peers: "" });
    report(Row {
        work: "… of these, lost",
        value: lost * 100.0,
        unit: "%",
        target: "0",
        peers: "",
    });
}
