//! Shrinks a failure, and writes down how, so that a replay need not search again.
//!
//! Which plans the shrinker tries depends only on which of the earlier ones have failed. So the
//! numbers of those attempts lead from the plan of a seed to its shortest one, without any run.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::str::FromStr;

use ordu_core::Time;

use crate::base::verdict::{Class, Violation};
use crate::plan::Plan;
use crate::plan::shrink::{FailedRun, shrink_with};

const SHRINK_RUNS: usize = 300;
/// The digit that adds this much to the next gap between two attempts. Lower digits end a gap.
const CARRY: u32 = 35;
const RADIX: u32 = CARRY + 1;

/// The way from the plan of a seed to its shrunk one. It follows the seed in `ORDU_SEED`, as in
/// `7/5006/0143`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Shortcut {
    /// When the plan has failed before most attempts, in milliseconds. The shrinker drops the later
    /// steps. 0 for a goal that was never reached, which any step can have caused.
    failed_at_ms: u64,
    /// The numbers of the attempts that have failed in the same way, from 0.
    accepted: Vec<usize>,
}

impl Shortcut {
    /// Returns the shortest failure that `run` finds, and the way to its plan. `duration_ms` is the
    /// usual length of a plan.
    pub(super) fn search<T>(
        failure: FailedRun<T>,
        duration_ms: u64,
        run: &dyn Fn(Plan) -> Option<FailedRun<T>>,
    ) -> (FailedRun<T>, Self) {
        let original = failure.violation.clone();
        let (count, accepted) = (Cell::new(0), RefCell::new(Vec::new()));
        let attempt = |plan| {
            let number = count.replace(count.get() + 1);
            let found = run(plan).filter(|found| found.violation.breaks_same_promise(&original));
            found.inspect(|_| accepted.borrow_mut().push(number))
        };
        let mut failure = failure;
        // A long outage slows down every shrinking run, and few failures depend on one, so first
        // try the plan without it.
        if duration_ms < failure.plan.ends_ms {
            let mut short = Plan { ends_ms: duration_ms, ..failure.plan.clone() };
            short.steps.retain(|step| step.at_ms < short.ends_ms);
            failure = attempt(short).unwrap_or(failure);
        }
        let Violation { class, at_us, .. } = failure.violation;
        let failed_at_ms = if class == Class::Liveness { 0 } else { at_us / 1_000 + 1 };
        let slowness = failure.plan.ends_ms / duration_ms.max(1);
        let shortest = shrink_with(failure, SHRINK_RUNS / slowness.clamp(1, 5) as usize, &attempt);
        (shortest, Self { failed_at_ms, accepted: accepted.into_inner() })
    }

    /// Returns the plan that [`search`](Self::search) has made of `plan`.
    pub(super) fn follow(&self, plan: Plan, duration_ms: u64) -> Plan {
        let (class, at_ms) = match self.failed_at_ms.checked_sub(1) {
            Some(at_ms) => (Class::Safety, at_ms),
            None => (Class::Liveness, 0),
        };
        let violation = Violation {
            at_us: at_ms.saturating_mul(1_000),
            ..Violation::new(class, "", "", Time::ZERO)
        };
        let failed = |plan| FailedRun { plan, violation: violation.clone(), record: () };
        let count = Cell::new(0);
        let recall =
            |plan| self.accepted.contains(&count.replace(count.get() + 1)).then(|| failed(plan));
        Self::search(failed(plan), duration_ms, &recall).0.plan
    }
}

impl fmt::Display for Shortcut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.failed_at_ms)?;
        let digit = |value| char::from_digit(value, RADIX).expect("it is below the radix");
        let mut next = 0;
        for number in &self.accepted {
            let gap = (number - next) as u32;
            (0..gap / CARRY).try_for_each(|_| write!(f, "{}", digit(CARRY)))?;
            write!(f, "{}", digit(gap % CARRY))?;
            next = number + 1;
        }
        Ok(())
    }
}

impl FromStr for Shortcut {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (failed_at_ms, gaps) = text.split_once('/').ok_or(())?;
        let (mut accepted, mut next) = (Vec::new(), 0);
        for digit in gaps.chars() {
            let gap = digit.to_digit(RADIX).ok_or(())?;
            next += gap as usize;
            if gap < CARRY {
                accepted.push(next);
                next += 1;
            }
        }
        Ok(Self { failed_at_ms: failed_at_ms.parse().map_err(drop)?, accepted })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::host::N1;
    use crate::plan::{Fault, Step};

    #[test]
    fn text_of_a_shortcut_leads_to_the_shrunk_plan() {
        let steps = (0..90).map(|ms| Step::fault(700 * ms, Fault::WallOffset(N1, ms as i64)));
        let plan = Plan { steps: steps.collect(), ends_ms: 200_000, ..Plan::new(7, 3) };
        for class in [Class::Safety, Class::Liveness] {
            let run = |plan: Plan| {
                let has = |ms| plan.steps.iter().any(|step| step.action.to_string().contains(ms));
                let violation =
                    Violation { at_us: 50_000_400, ..Violation::new(class, "", "", Time::ZERO) };
                (has("+13 ") && has("+61 ")).then_some(FailedRun { plan, violation, record: () })
            };
            let (shortest, shortcut) = Shortcut::search(run(plan.clone()).unwrap(), 60_000, &run);
            assert_eq!(shortest.plan.steps.len(), 2);
            let read = shortcut.to_string().parse::<Shortcut>().unwrap();
            assert_eq!(read.follow(plan.clone(), 60_000), shortest.plan);
        }
    }

    #[test]
    fn long_gaps_survive_the_text() {
        let shortcut = Shortcut { failed_at_ms: 9, accepted: vec![0, 35, 71, 299] };
        assert_eq!(shortcut.to_string().parse(), Ok(shortcut));
        assert_eq!("9/A-".parse::<Shortcut>(), Err(()));
    }
}
