//! The conformance suite finds each planted mistake, on virtual time.

#![cfg(unix)]

mod planted;
mod simulated;

use crate::planted::mistakes::MISTAKES;
use crate::simulated::with;

#[test]
fn each_mistake_fails_with_its_duty() {
    for (mistake, duty) in MISTAKES {
        let missed = with(mistake).check_duties().expect_err(&format!("{mistake:?} must fail"));
        assert_eq!(missed.duty(), duty, "{mistake:?}: {missed}");
    }
}
