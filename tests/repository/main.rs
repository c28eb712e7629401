//! Checks of the files in the repository: sources, manifests, documents and fuzz corpora.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod behaviours;
mod dependencies;
mod deploy;
mod fuzz;
mod samples;
mod structure;
mod tidy;
