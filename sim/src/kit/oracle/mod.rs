//! Judges a history by running the same code again, outside the cluster.

pub(super) mod linearizable;
pub(super) mod merges;
pub(super) mod once;
mod replica;

use std::sync::atomic::AtomicUsize;

use crate::base::verdict::Class;
use crate::kit::history::{History, Tick};
use crate::kit::release::Release;

/// A history, and the code that has made it.
#[derive(Clone, Copy)]
pub(super) struct Case<'a> {
    pub(super) history: &'a History,
    pub(super) releases: &'a [Release],
    /// Counts the merges that cannot be repeated. Correct code can cause that.
    pub(super) unjudged_merges: &'a AtomicUsize,
}

/// What is wrong in a history.
pub(super) struct Finding {
    pub(super) class: Class,
    pub(super) at: Tick,
    pub(super) reason: String,
}

impl Finding {
    /// Joins a claim, the lines that show it, and what the user can do.
    fn new(at: Tick, claim: &str, lines: impl IntoIterator<Item = String>, advice: &str) -> Self {
        let lines = String::from_iter(lines.into_iter().map(|line| line + "\n"));
        Self { class: Class::Safety, at, reason: format!("{claim}\n{lines}{advice}") }
    }
}
