//! The rows about more calls than the cluster can handle.

use std::time::Duration;

use super::service::{Backend, LoadReport, NODES, PERIODS, Pace, Request, Service, Workload};
use crate::table::{Aim, Samples, Scale, Unit, print_count, print_row, print_value, verdict};

const BURST: usize = 10_000;

type Count = fn(&LoadReport, usize) -> usize;

/// Calls and their messages share the capacity. While a backlog of messages shrinks, fewer calls
/// succeed although the cluster does as much work, which only the second measure shows.
const MEASURES: [(&str, Count); 2] = [
    ("calls", |report, period| report.answered[period]),
    ("calls and messages", |report, period| report.answered[period] + report.handled[period]),
];

pub(crate) fn burst(backend: &Backend) {
    let service = Service::ordu(backend);
    let request = Request::Load(
        Workload::Payments { bytes: 100 },
        Pace::ClosedLoop { callers: BURST },
        Duration::ZERO,
    );
    let report: LoadReport = service.nodes()[0].call(&request);
    print_count(
        &format!("{backend}: failures among {} calls that start at once", report.started),
        report.not_run + report.unknown,
    );
}

/// Measures the capacity, and then offers two and five times that rate for a minute each. The
/// capacity is measured again after each flood, because the speed of a machine drifts.
pub(crate) async fn flood(backend: &Backend, workload: Workload, scale: Scale) {
    let (name, callers) = match workload {
        Workload::Payments { bytes: bytes @ ..1_000 } => {
            (format!("messages of {bytes} bytes"), 600)
        }
        Workload::Payments { bytes } => (format!("messages of {} kB", bytes / 1_000), 30),
        Workload::Children => ("children".to_owned(), 600),
    };
    let service = Service::ordu(backend);
    let period = 10 * scale.turn();
    let measure_capacity = async || {
        let reports = load(&service, workload, Pace::ClosedLoop { callers }, period).await;
        let total =
            |count: Count| sum(&reports, |report| (0..PERIODS).map(|at| count(report, at)).sum());
        MEASURES.map(|(_, count)| total(count) / period.as_secs_f64())
    };
    let mut before = measure_capacity().await;
    for factor in [2.0, 5.0] {
        let pace = Pace::OpenLoop { per_second: factor * before[0] / NODES.len() as f64 };
        let reports = load(&service, workload, pace, PERIODS as u32 * period).await;
        let after = measure_capacity().await;
        for (index, (what, count)) in MEASURES.into_iter().enumerate() {
            let rate = |at| sum(&reports, |report| count(report, at)) / period.as_secs_f64();
            let rates = Vec::from_iter((0..PERIODS).map(rate));
            let lowest = rates.iter().copied().fold(f64::INFINITY, f64::min);
            let capacity = before[index].midpoint(after[index]);
            print_row(
                &format!(
                    "{backend}, {name}, {factor} × capacity: {what}, the lowest of {rates:.0?}"
                ),
                Unit::PerSecond,
                [&Samples::one(lowest), &Samples::one(capacity)],
                Aim::RatioAtLeast(0.7),
            );
        }
        print_details(&reports);
        before = after;
    }
}

fn print_details(reports: &[LoadReport]) {
    let counts = format!(
        "{}, {}, {}; {}",
        sum(reports, |report| report.started),
        sum(reports, |report| report.not_run),
        sum(reports, |report| report.unknown),
        sum(reports, |report| report.handled.iter().sum())
    );
    print_value("calls: started, not run, unknown; handled messages", &counts, "");
    let calls = sum(reports, |report| report.light_calls);
    let failures = sum(reports, |report| report.light_failures);
    let row = format!("failures among the {calls} calls of a light user");
    let aim = format!("under 1 %: {}", verdict(failures < calls / 100.0));
    print_value(&row, &failures.to_string(), &aim);
    print_count("moves and restarts", reports.iter().map(|report| report.starts).sum());
    print_count(
        "nodes that turned unready",
        reports.iter().filter(|report| report.was_unready).count(),
    );
}

async fn load(
    service: &Service,
    workload: Workload,
    pace: Pace,
    time: Duration,
) -> Vec<LoadReport> {
    let request = Request::Load(workload, pace, time);
    let mut reports = Vec::new();
    for answer in Vec::from_iter(service.nodes().iter().map(|node| node.ask(&request))) {
        reports.push(answer.receive().await.expect("the node runs"));
    }
    reports
}

fn sum(reports: &[LoadReport], count: impl Fn(&LoadReport) -> usize) -> f64 {
    reports.iter().map(count).sum::<usize>() as f64
}
