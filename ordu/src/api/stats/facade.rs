//! Passes the numbers of a node to the crate `metrics`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metrics::{Label, Unit, counter, describe_counter, describe_gauge, gauge};

use crate::api::stats::{Metric, MetricKind, MetricUnit, Sample, Stats};
use crate::node::Node;

/// The name and the labels of a gauge or a counter.
type Series = (String, Vec<(&'static str, String)>);

#[derive(Default)]
struct Recorded {
    gauges: BTreeSet<Series>,
    counters: BTreeMap<Series, u64>,
}

/// Records the numbers of `node` now, after each `interval`, and when the node has stopped.
pub(crate) async fn record_every(node: Node, interval: Duration) {
    let mut recorded = Recorded::default();
    let mut has_stopped = false;
    loop {
        recorded = record(&Stats::fresh(&node, interval).await, &recorded);
        if has_stopped {
            return;
        }
        let stopped =
            node.scheduler().until(node.runtime().now() + interval, node.lifecycle().stopped());
        has_stopped = stopped.await.is_some();
    }
}

/// Records `stats`, and returns its series. The facade cannot remove a gauge, so the `earlier`
/// gauges that no longer exist become zero.
fn record(stats: &Stats, earlier: &Recorded) -> Recorded {
    let labels_of = |labels: &[(&'static str, String)]| -> Vec<Label> {
        labels.iter().map(|(key, value)| Label::new(*key, value.clone())).collect()
    };
    let Recorded { mut gauges, mut counters } = Recorded::default();
    for Metric { help, kind, unit, samples, .. } in stats.metrics() {
        for Sample { name, labels, value } in samples {
            // An exporter may append `_total` to the name of each counter. Prometheus would then
            // not recognize the series of a histogram, so those are gauges.
            let is_gauge = kind != MetricKind::Counter;
            let has_unit = kind != MetricKind::Histogram || name.ends_with("_sum");
            let unit = match unit {
                MetricUnit::Bytes if has_unit => Unit::Bytes,
                MetricUnit::Seconds if has_unit && is_gauge => Unit::Seconds,
                MetricUnit::Bytes | MetricUnit::Seconds | MetricUnit::Count => Unit::Count,
            };
            if is_gauge {
                describe_gauge!(name.clone(), unit, help);
                gauge!(name.clone(), labels_of(&labels)).set(value);
                gauges.insert((name, labels));
            } else {
                describe_counter!(name.clone(), unit, help);
                let counter = counter!(name.clone(), labels_of(&labels));
                let series = (name, labels);
                let value = value as u64;
                // The numbers of a peer start again at zero if the cluster has forgotten it.
                let before = earlier.counters.get(&series).filter(|before| **before <= value);
                counter.increment(value - before.unwrap_or(&0));
                counters.insert(series, value);
            }
        }
    }
    for (name, labels) in earlier.gauges.difference(&gauges) {
        gauge!(name.clone(), labels_of(labels)).set(0.0);
    }
    Recorded { gauges, counters }
}
