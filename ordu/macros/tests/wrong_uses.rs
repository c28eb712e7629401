//! Compiles wrong uses of the attributes. The test is in this crate because trybuild checks all
//! dependencies of the package again.

#[test]
fn wrong_uses_of_the_attribute_say_what_to_do() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_uses.rs");
}

#[test]
fn function_is_checked_like_a_method() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_functions.rs");
}

/// A private method, a hook and a helper have the names of methods of `ordu::Handle`.
#[test]
fn missing_method_does_not_become_an_operation_of_the_handle() {
    trybuild::TestCases::new().compile_fail("tests/ui/missing_methods.rs");
}

#[test]
fn entity_refuses_the_options_and_hooks_of_a_process() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_entities.rs");
}

#[test]
fn contexts_handles_and_calls_offer_only_what_works() {
    trybuild::TestCases::new().compile_fail("tests/ui/mixed_up.rs");
}

#[test]
fn versions_that_could_strand_a_value_do_not_compile() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_versions.rs");
}

#[test]
fn wrong_jobs_and_replies_say_what_to_do() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_jobs.rs");
}

#[test]
fn ranges_of_keys_with_another_stored_order_do_not_compile() {
    trybuild::TestCases::new().compile_fail("tests/ui/unordered_keys.rs");
}

#[test]
fn list_of_bytes_gets_a_warning_that_names_a_better_type() {
    trybuild::TestCases::new().compile_fail("tests/ui/byte_lists.rs");
}

#[test]
fn state_that_would_not_merge_is_refused_with_advice() {
    trybuild::TestCases::new().compile_fail("tests/ui/wrong_merges.rs");
}

#[test]
fn first_mistakes_name_their_fix() {
    trybuild::TestCases::new().compile_fail("tests/ui/first_mistakes.rs");
}
