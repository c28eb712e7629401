//! Repeats the tests of this binary that `sim/world/tests/regressions/*.seed` name.

use ordu_fixtures::kept_seeds;

#[test]
fn seeds_that_failed_pass_now() {
    kept_seeds::assert_all_pass(env!("CARGO_CRATE_NAME"));
}

#[test]
fn seed_of_an_unknown_test_is_an_error() {
    kept_seeds::assert_unknown_test_fails(env!("CARGO_CRATE_NAME"));
}
