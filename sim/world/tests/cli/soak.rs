//! Random runs of clusters. The tests cover a few seeds; `ordu-world soak` runs any number.

#![allow(clippy::print_stdout, reason = "the test prints its sums")]

use ordu_world::plan::ProfileChoice;
use ordu_world::soak::{SoakOptions, soak};

fn run(count: u64, choice: ProfileChoice) {
    let summary = soak(&SoakOptions { seeds: ordu_sim::seeds(count), choice, jobs: 2 }, |_| {});
    println!("{:?}", summary.tally);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
}

/// After the last fault a cluster converges with all children and names that it accepted.
#[test]
fn clusters_converge_after_random_faults() {
    run(36, ProfileChoice::Directed);
}

#[test]
fn small_clusters_answer_like_the_model_before_and_after_random_faults() {
    run(960, ProfileChoice::Small);
}
