//! Random runs of clusters. The tests cover a few seeds; `ordu-world soak` runs any number.

#![allow(clippy::print_stdout, reason = "the test prints its sums")]

use ordu_world::plan::ProfileChoice;
use ordu_world::soak::{SoakOptions, soak};

/// After the last fault a cluster converges with all children and names that it accepted.
#[test]
fn clusters_converge_after_random_faults() {
    let seeds = ordu_sim::seeds(36);
    let choice = ProfileChoice::Directed;
    let orders = SoakOptions { seeds, choice, jobs: 2, time_limit: None, failures_max: usize::MAX };
    let summary = soak(&orders, None, |_| {});
    println!("{:?}", summary.tally);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
}
