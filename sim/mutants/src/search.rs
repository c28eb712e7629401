//! Finds the bugs that make one test fail.
//!
//! Most tests kill none of the remaining bugs, so one run with all of them settles the matter. Only
//! a failure is split, until a bug fails alone. The price is that one bug can hide another in a run
//! that passes. That makes a score too low rather than too high.

use anyhow::Result;

use crate::job::{Outcome, Verdict};

/// One test, as the search sees it.
pub(crate) trait Trial {
    /// Returns false once `bug` has been killed, by this test or by one that runs beside it.
    fn is_alive(&self, bug: usize) -> bool;

    /// Runs the test with `bugs` on.
    fn run(&self, bugs: &[usize]) -> Result<Outcome>;

    /// Reports that the test has failed with only `bug` on.
    fn convict(&self, bug: usize, failure: &str) -> Result<()>;
}

/// Convicts each of `bugs` that makes `trial` fail alone.
pub(crate) fn search(trial: &impl Trial, bugs: Vec<usize>) -> Result<()> {
    let mut groups = vec![bugs];
    while let Some(mut group) = groups.pop() {
        group.retain(|bug| trial.is_alive(*bug));
        if group.is_empty() {
            continue;
        }
        let outcome = trial.run(&group)?;
        let Some(failure) = outcome.verdict.failure() else { continue };
        match group[..] {
            [bug] if outcome.acted.contains(&bug) => trial.convict(bug, failure)?,
            // The bug has done nothing, so the test is flaky.
            [_] => {}
            _ => groups.extend(split(group, &outcome)),
        }
    }
    Ok(())
}

/// Splits a failed group of several bugs into smaller ones, with the most suspicious one last.
///
/// Only bugs that acted can have caused the failure. The others are still tried again, because the
/// failure may have ended the test before their turn.
fn split(mut group: Vec<usize>, outcome: &Outcome) -> [Vec<usize>; 3] {
    let mut suspects = outcome.acted.clone();
    suspects.retain(|bug| group.contains(bug));
    if suspects.is_empty() {
        suspects.clone_from(&group);
    }
    // Each run that hangs costs its whole limit. An endless loop often begins when its bug first
    // acts, and then no other bug follows in the log, so it pays to try the last one alone.
    let last = if outcome.verdict == Verdict::TimedOut { suspects.pop() } else { None };
    let later_half = suspects.split_off(suspects.len() / 2);
    group.retain(|bug| !later_half.contains(bug) && Some(*bug) != last);
    [group, later_half, Vec::from_iter(last)]
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// A test in which the bugs act in the order of their numbers, until it fails.
    struct Fake {
        /// Tells from the bugs that have acted so far whether the test fails now.
        fails: fn(&[usize]) -> bool,
        failure: Verdict,
        verdicts: RefCell<Vec<Verdict>>,
        convicted: RefCell<Vec<usize>>,
    }

    impl Trial for Fake {
        fn is_alive(&self, bug: usize) -> bool {
            !self.convicted.borrow().contains(&bug)
        }

        fn run(&self, bugs: &[usize]) -> Result<Outcome> {
            let end = (0..=bugs.len()).find(|end| (self.fails)(&bugs[..*end]));
            let verdict = end.map_or(Verdict::Passed, |_| self.failure.clone());
            self.verdicts.borrow_mut().push(verdict.clone());
            let acted = bugs[..end.unwrap_or(bugs.len())].to_vec();
            Ok(Outcome { verdict, acted, ..Outcome::default() })
        }

        fn convict(&self, bug: usize, _: &str) -> Result<()> {
            self.convicted.borrow_mut().push(bug);
            Ok(())
        }
    }

    /// Searches 100 bugs. Returns the convicted ones, and the verdict of each run.
    fn search_with(failure: Verdict, fails: fn(&[usize]) -> bool) -> (Vec<usize>, Vec<Verdict>) {
        let fake =
            Fake { fails, failure, verdicts: RefCell::default(), convicted: RefCell::default() };
        search(&fake, (1..=100).collect()).unwrap();
        fake.convicted.borrow_mut().sort_unstable();
        (fake.convicted.take(), fake.verdicts.take())
    }

    fn failed() -> Verdict {
        Verdict::Failed(String::new())
    }

    #[test]
    fn harmless_bugs_need_one_run() {
        assert_eq!(search_with(failed(), |_| false), (vec![], vec![Verdict::Passed]));
    }

    #[test]
    fn culprits_are_found_even_behind_an_earlier_failure() {
        for failure in [failed(), Verdict::TimedOut] {
            let fails = |acted: &[usize]| acted.iter().any(|bug| [1, 40, 41, 100].contains(bug));
            let (convicted, runs) = search_with(failure, fails);
            assert_eq!(convicted, [1, 40, 41, 100]);
            assert!(runs.len() < 40, "{} runs", runs.len());
        }
    }

    #[test]
    fn bugs_that_fail_only_together_survive() {
        let fails = |acted: &[usize]| acted.contains(&70) && acted.contains(&71);
        assert!(search_with(failed(), fails).0.is_empty());
    }

    #[test]
    fn failure_before_any_bug_acts_convicts_nobody() {
        assert!(search_with(failed(), |_| true).0.is_empty());
    }

    #[test]
    fn endless_loop_costs_two_timeouts() {
        let (convicted, runs) = search_with(Verdict::TimedOut, |acted| acted.contains(&60));
        assert_eq!(convicted, [60]);
        assert_eq!(runs.iter().filter(|verdict| **verdict == Verdict::TimedOut).count(), 2);
    }
}
