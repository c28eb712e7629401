//! The conformance suite finds each planted mistake, on virtual time.

#![cfg(unix)]

mod planted;
mod simulated;

use crate::planted::mistakes::MISTAKES;
use crate::simulated::with;

#[test]
fn each_mistake_fails_with_its_obligation() {
    for (mistake, obligation) in MISTAKES {
        let missed = with(mistake).check_contract().expect_err(&format!("{mistake:?} must fail"));
        assert_eq!(missed.obligation(), obligation, "{mistake:?}: {missed}");
    }
}
