//! The page of each recipe shows its real code and its real output.

use ordu_tests::recipes::{assert_pages_show_the_code, assert_pages_show_the_output};

const BINARY: &str = env!("CARGO_BIN_EXE_recipes");

#[test]
fn pages_show_the_compiled_code() {
    assert_pages_show_the_code(env!("CARGO_MANIFEST_DIR"));
}

#[test]
fn programs_that_end_print_what_their_pages_show() {
    let recipes = ["lobby", "existing-code", "singleton", "worker-per-device", "pool"];
    assert_pages_show_the_output(BINARY, &recipes);
}
