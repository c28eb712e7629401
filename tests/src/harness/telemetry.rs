//! Reads the metrics and the log of nodes.

use std::fs;

use ordu::Node;
use tempfile::NamedTempFile;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber, set_default};

/// Returns the value of a series, given as its name without `ordu_` and the values of its labels.
pub async fn value(node: &Node, series: &str) -> f64 {
    let metrics = node.fresh_stats().await.metrics();
    let mut samples = metrics.into_iter().flat_map(|metric| metric.samples);
    let found = samples.find(|sample| {
        assert_eq!(sample.labels[0], ("node", node.id().to_string()));
        let labels = sample.labels[1..].iter().map(|(_, value)| value.as_str());
        series.split(' ').eq([&sample.name["ordu_".len()..]].into_iter().chain(labels))
    });
    found.unwrap_or_else(|| panic!("{series} does not exist")).value
}

pub async fn check(node: &Node, expected: &[(&str, u32)]) {
    for (series, expected) in expected {
        assert_eq!(value(node, series).await, f64::from(*expected), "{series}");
    }
}

/// What the tasks of this thread log.
pub struct Log {
    file: NamedTempFile,
    _guard: DefaultGuard,
    /// While only one subscriber exists, a thread without one can disable a line for all threads.
    _second: Dispatch,
}

impl Log {
    pub fn capture() -> Self {
        let file = NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        let _second = Dispatch::new(NoSubscriber::new());
        let _guard = set_default(subscriber.with_writer(file.reopen().unwrap()).finish());
        Self { file, _guard, _second }
    }

    /// Returns for each line with `text` how many lines it stands for.
    pub fn counts(&self, text: &str) -> Vec<u64> {
        let count = |line: &str| {
            line.split_once(" omitted=").map_or(1, |(_, count)| count.parse().unwrap())
        };
        let log = fs::read_to_string(&self.file).unwrap();
        log.lines().filter(|line| line.contains(text)).map(count).collect()
    }
}
