//! The measurements, in one module each for children, states, names and channels.

mod channels;
mod children;
mod names;
mod states;

use serde::Serialize;

/// A measured value, with its target.
#[derive(Debug, Serialize)]
pub(crate) struct Row<'a> {
    /// The measured operation.
    pub work: &'a str,
    pub value: f64,
    pub unit: &'static str,
    pub target: &'static str,
}

/// Returns a row without a target.
fn row<'a>(work: &'a str, value: f64, unit: &'static str) -> Row<'a> {
    Row { work, value, unit, target: "none" }
}

/// Receives each row as soon as it is measured.
type ReportRow<'a> = &'a mut dyn FnMut(Row<'_>);

/// The default number of names in a measurement.
const COUNT: usize = 10_000;

type Measurement = fn(ReportRow<'_>);

/// The measurements, by the name of their group.
pub(crate) const GROUPS: [(&str, &[Measurement]); 7] = [
    ("children", &[children::on_one_node, children::on_three_nodes, children::memory]),
    ("capacity", &[children::capacity]),
    ("states", &[states::moves]),
    ("rebalancing", &[states::rebalancing]),
    ("names", names::ALL),
    ("channels", &[channels::side_by_side]),
    ("rotation", &[channels::rotations]),
];
