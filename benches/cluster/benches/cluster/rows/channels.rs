//! Measures Noise and TLS side by side, and the rotation of credentials under load.

use std::time::Duration;

use ordu_bench::Work;
use ordu_fixtures::authority::Authority;
use ordu_tests::rotation::{Generations, rotate};

use crate::process::{Channel, Cluster};
use crate::protocol::{Options, Request};
use crate::rows::{ReportRow, Row, row};

pub(super) fn side_by_side(report: ReportRow<'_>) {
    const COUNT: usize = 4_000;
    const BYTES: usize = 32 << 10;

    let channels = [Channel::noise(), Channel::Tls(Authority::new("bench").into())];
    let clusters = channels.map(|channel| Cluster::start_with(2, channel, Options::default()));
    let mut measure = |work, unit, of: &dyn Fn(&Cluster) -> f64| {
        for (channel, cluster) in ["Noise", "TLS"].into_iter().zip(&clusters) {
            report(row(&format!("{work}, {channel}"), of(cluster), unit));
        }
    };
    let calls = |work| move |cluster: &Cluster| cluster.nodes[0].call(&Request::Measure(work));
    measure("remote call, one caller", "µs", &calls(Work::RemoteCall));
    measure("remote calls, 64 callers", "calls/s", &calls(Work::RemoteCalls));
    measure("remote calls of 32 KiB, 16 callers", "MB/s", &|cluster| {
        let request = Request::Transfer { count: COUNT, bytes: BYTES };
        (COUNT * BYTES) as f64 * 1e3 / cluster.run(0, &request).nanos()
    });
}

pub(super) fn rotations(report: ReportRow<'_>) {
    let runtime = tokio::runtime::Runtime::new().expect("failed to start the runtime");
    let folder = std::env::temp_dir().join(format!("ordu-bench-{}", std::process::id()));
    for (work, all) in [
        ("rotate the secret under load", Generations::secrets()),
        ("rotate the authority and the certificates under load", Generations::authorities()),
    ] {
        let load = runtime.block_on(rotate(&all, &folder, 500, Duration::from_secs(1)));
        let value = f64::from(load.calls) / load.duration.as_secs_f64();
        report(Row { work, value, unit: "calls/s", target: "500" });
        let work = "… of these, failed";
        let value = load.failed as f64;
        report(Row { work, value, unit: "calls", target: "0" });
    }
}
