//! A small sample of `ordu-world soak`, so that a plain `cargo test` runs the model and all checks.

use ordu_sim::seeds;
use ordu_world::plan::{Plan, ProfileChoice};
use ordu_world::{Verdict, run};

#[test]
fn random_clusters_keep_each_promise_and_answer_as_the_model_does() {
    for seed in seeds(64) {
        if let Verdict::Failed(violation) = run(&Plan::draw(seed, ProfileChoice::Small)).verdict {
            panic!(
                "seed {seed}: {violation}\nshrink it with: cargo run --release -p ordu-world -- \
                 soak --profile small --base-seed {seed} --seeds 1"
            );
        }
    }
}
