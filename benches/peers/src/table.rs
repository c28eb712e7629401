//! The results as a table in Markdown.

use std::collections::BTreeMap;
use std::fs;
use std::thread::available_parallelism;

use ordu_bench::Work;
use serde::Deserialize;

/// A row of Ordu's benchmark.
#[derive(Deserialize)]
pub(crate) struct Row {
    work: String,
    value: f64,
    unit: String,
    target: String,
}

impl Row {
    pub(crate) fn new(work: Work, value: f64, target: &str) -> Self {
        let unit = if work.load().0 == 1 { "µs" } else { "/s" };
        Self { work: work.title().into(), value, unit: unit.into(), target: target.into() }
    }
}

/// The values of bare tokio, ractor and kameo, by the title of their row and in its unit.
pub(crate) type Peers = BTreeMap<&'static str, [Option<f64>; 3]>;

/// Returns the processor and the number of its cores.
pub(crate) fn machine() -> String {
    let cores = available_parallelism().map_or(0, usize::from);
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut lines = info.lines().filter_map(|line| line.split_once("\t: "));
    let model = lines.find_map(|(key, value)| (key == "model name").then_some(value));
    format!("{cores} cores, {}", model.unwrap_or("unknown processor"))
}

/// Returns a table of `rows`. Adds the values of the other projects, each with a factor: Ordu's
/// value divided by the value of the project.
pub(crate) fn table(rows: Vec<Row>, peers: &Peers) -> String {
    let mut table = String::from("| | Ordu | target | bare tokio | ractor | kameo |\n");
    table += "|---|---|---|---|---|---|\n";
    for Row { work, value, unit, target } in rows {
        let others = peers.get(work.as_str()).copied().unwrap_or_default();
        let cell = |other: f64| format!("{} ({:.2} ×)", number(other), value / other);
        let cells = others.map(|other| other.map(cell).unwrap_or_default()).join(" | ");
        table += &format!("| {work} | {} {unit} | {target} | {cells} |\n", number(value));
    }
    table
}

/// Formats a number with two decimal places, or with separators if it has more than three digits.
fn number(value: f64) -> String {
    if value < 1_000.0 {
        return format!("{value:.2}");
    }
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (place, digit) in digits.char_indices() {
        if 0 < place && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_contains_factors_of_other_projects() {
        let row = |work: &str, value| Row {
            work: work.into(),
            value,
            unit: "/s".into(),
            target: "more".into(),
        };
        let peers = Peers::from([("calls", [Some(2_469_134.0), Some(50.0), None])]);
        let table = table(vec![row("calls", 1_234_567.0), row("names", 999.94)], &peers);
        let expected = [
            "| calls | 1,234,567 /s | more | 2,469,134 (0.50 ×) | 50.00 (24691.34 ×) |  |",
            "| names | 999.94 /s | more |  |  |  |",
        ];
        assert_eq!(Vec::from_iter(table.lines().skip(2)), expected);
    }
}
