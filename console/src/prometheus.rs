//! The text format of Prometheus, version 0.0.4.

use ordu::inspect::Metric;

pub(crate) fn text(metrics: &[Metric]) -> String {
    let mut text = String::new();
    for Metric { name, help, kind, samples, .. } in metrics {
        text += &format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.as_str());
        for sample in samples {
            let label = |(name, value): &(&str, String)| format!("{name}=\"{}\"", escaped(value));
            let labels: Vec<String> = sample.labels.iter().map(label).collect();
            text += &format!("{}{{{}}} {}\n", sample.name, labels.join(","), sample.value);
        }
    }
    text
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
