//! Runs users' code: turns, attempts of jobs, decoders, and the edits that operators request.

pub(crate) mod decoded;
pub(crate) mod edit;
pub(crate) mod job;
pub(crate) mod kind;
pub(crate) mod read_checks;
pub(crate) mod turn;
pub(crate) mod version_scan;
