//! What one attempt knows about each step of its job: whether the store has it, and whether the
//! code has received its result.

use std::collections::BTreeMap;

use ordu_core::Blob;
use ordu_core::internal::hash64;
use ordu_shards::{JobReport, Rerun, STEPS_MAX, STORED_BYTES_MAX, Step, StepState};

use crate::encoding::parts::ERR;

const NAME_BYTES_MAX: usize = 256;

/// The limit on all results of a job, because each attempt has them in memory.
const RESULT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Sort {
    /// The attempt does the work itself.
    Work,
    Write,
    Sleep,
}

#[derive(Default)]
pub(super) struct Ledger {
    steps: BTreeMap<String, Entry>,
    next_number: u16,
    next_position: u32,
    result_bytes: usize,
    /// The steps that the code awaits now.
    awaited: usize,
    /// Those of them that will need a number.
    unnumbered: usize,
    /// How often the code has asked for a step.
    claims: u64,
    /// The same without sleeps, which have no effect.
    effects: u64,
    receipts: u64,
    /// The outermost step whose work is being polled.
    pub(super) current: Option<String>,
}

struct Entry {
    sort: Sort,
    within: Option<String>,
    row: Option<Row>,
    stage: Stage,
}

/// A step that the store has, or may have.
#[derive(Clone)]
pub(super) struct Row {
    pub(super) number: u16,
    pub(super) position: Option<u32>,
    /// Only a write can lack it.
    pub(super) result: Option<Blob>,
    /// Whether an earlier attempt has stored it, so that it is certain.
    pub(super) is_earlier: bool,
}

enum Stage {
    /// Only an earlier attempt has asked for it.
    Unreached,
    Awaited,
    /// The code has stopped waiting for its result.
    Dropped,
    Received(Receipt),
}

struct Receipt {
    /// Rises with each result that the code receives.
    index: u64,
    /// [`Ledger::effects`] at that time.
    effects: u64,
    /// A hash of the final error, if the result is one.
    error: Option<u64>,
}

/// What a step starts from.
pub(super) struct Claimed {
    pub(super) row: Option<Row>,
    pub(super) within: Option<String>,
    /// For [`Ledger::was_alone`]; `None` if another step is awaited already.
    pub(super) mark: Option<u64>,
}

impl Ledger {
    pub(super) fn new(steps: Vec<Step>) -> Self {
        let mut ledger = Self::default();
        for Step { number, name, receiver, state, is_sleep, position, within, .. } in steps {
            let result = if let StepState::Finished(result) = state { Some(result) } else { None };
            ledger.next_number = ledger.next_number.max(number.saturating_add(1));
            ledger.next_position = ledger.next_position.max(position.map_or(0, |own| own + 1));
            ledger.result_bytes += result.as_ref().map_or(0, |result| result.len());
            let sort = match (receiver, is_sleep) {
                (Some(_), _) => Sort::Write,
                (None, true) => Sort::Sleep,
                (None, false) => Sort::Work,
            };
            let row = Some(Row { number, position, result, is_earlier: true });
            ledger.steps.insert(name, Entry { sort, within, row, stage: Stage::Unreached });
        }
        ledger
    }

    /// Reserves a name until [`release`](Self::release).
    pub(super) fn claim(&mut self, name: &str, sort: Sort) -> Result<Claimed, JobReport> {
        if NAME_BYTES_MAX < name.len() {
            return Err(JobReport::Broken(format!(
                "the name of a step has {} bytes, over the limit of {NAME_BYTES_MAX}",
                name.len()
            )));
        }
        let row = match self.steps.get(name) {
            Some(entry) => entry.check_reuse(name, sort)?,
            None => None,
        };
        if row.is_none() {
            // Refuse it now, and not after its work is done.
            if usize::from(STEPS_MAX) <= usize::from(self.next_number) + self.unnumbered
                || RESULT_BYTES_MAX < self.result_bytes
            {
                return Err(too_many(name));
            }
            self.unnumbered += 1;
        }
        self.awaited += 1;
        self.claims += 1;
        self.effects += u64::from(sort != Sort::Sleep);
        let within = self.current.clone();
        let entry = Entry { sort, within: within.clone(), row: row.clone(), stage: Stage::Awaited };
        self.steps.insert(name.to_owned(), entry);
        Ok(Claimed { row, within, mark: (self.awaited == 1).then_some(self.claims) })
    }

    /// Returns whether no other step was awaited at any time since the claim with this `mark`.
    pub(super) fn was_alone(&self, mark: Option<u64>) -> bool {
        mark == Some(self.claims)
    }

    /// Returns the number for a new step with this `result`, or with arguments of this size.
    pub(super) fn add_row(
        &mut self,
        name: &str,
        bytes: usize,
        result: Option<Blob>,
    ) -> Result<u16, JobReport> {
        if STORED_BYTES_MAX < bytes {
            return Err(JobReport::Broken(format!(
                "its step {name:?} has {bytes} bytes, over the limit of {STORED_BYTES_MAX}; store \
                 large values elsewhere, and record their keys"
            )));
        }
        self.add_result(result.as_deref().unwrap_or_default());
        if RESULT_BYTES_MAX < self.result_bytes {
            return Err(too_many(name));
        }
        let number = self.next_number;
        self.next_number += 1;
        self.unnumbered -= 1;
        self.entry(name).row = Some(Row { number, position: None, result, is_earlier: false });
        Ok(number)
    }

    pub(super) fn add_result(&mut self, result: &[u8]) {
        self.result_bytes += result.len();
    }

    pub(super) fn take_position(&mut self) -> u32 {
        self.next_position += 1;
        self.next_position - 1
    }

    /// Notes that the code gets `result` now.
    pub(super) fn receive(&mut self, name: &str, result: &[u8]) {
        self.receipts += 1;
        let error = result.strip_prefix(ERR).map(hash64);
        let receipt = Receipt { index: self.receipts, effects: self.effects, error };
        let entry = self.entry(name);
        entry.stage = Stage::Received(receipt);
        entry.row.as_mut().expect("a result has a row").result = None;
    }

    /// Ends a claim. Returns whether it leaves a write behind that can take effect unseen.
    pub(super) fn release(&mut self, name: &str) -> bool {
        self.awaited -= 1;
        let entry = self.entry(name);
        if matches!(entry.stage, Stage::Received(_)) {
            return false;
        }
        entry.stage = Stage::Dropped;
        let (is_write, has_row) = (entry.sort == Sort::Write, entry.row.is_some());
        self.unnumbered -= usize::from(!has_row);
        // Without a row, a write has no effect. Work may have had one, even in an earlier attempt.
        if is_write && !has_row {
            self.steps.remove(name);
        }
        is_write && has_row
    }

    /// Returns the name of a step that may have taken effect, although the code lacks its result.
    pub(super) fn unseen(&self) -> Option<&str> {
        self.unseen_entries().next().map(|(name, _)| name.as_str())
    }

    /// Decides what a restart does after the job has returned this encoded final `error`.
    ///
    /// Code can convert an error before it returns it. So unless a step has returned the very same
    /// error, the last one that has failed takes the blame.
    pub(super) fn rerun(&self, error: &[u8]) -> Rerun {
        let error = Some(hash64(error));
        let failed = self.steps.iter().filter_map(|(name, entry)| match &entry.stage {
            Stage::Received(receipt) if receipt.error.is_some() => Some((name, entry, receipt)),
            Stage::Unreached | Stage::Awaited | Stage::Dropped | Stage::Received(_) => None,
        });
        let culprit = failed.max_by_key(|(_, _, receipt)| (receipt.error == error, receipt.index));
        let Some((name, entry, receipt)) = culprit else { return Rerun::Steps(Vec::new()) };
        // An earlier release may have compensated with a step that this one skips.
        let is_later = |(_, other): (_, &Entry)| {
            matches!(other.stage, Stage::Unreached) && entry.number() < other.number()
        };
        if receipt.effects < self.effects || self.unseen_entries().any(is_later) {
            return Rerun::Refused(format!(
                "steps began after the error of its step {name:?}, and may have compensated for \
                 it; discard the job, and start a new one if necessary"
            ));
        }
        // The step would only fail again with the recorded error of one that it contains.
        let inner = self.steps.values().filter(|other| other.within.as_ref() == Some(name));
        let failed = inner.filter(|other| other.has_failed()).chain([entry]);
        Rerun::Steps(failed.filter_map(Entry::number).collect())
    }

    fn unseen_entries(&self) -> impl Iterator<Item = (&String, &Entry)> {
        let is_received = |entry: &Entry| matches!(entry.stage, Stage::Received(_));
        self.steps.iter().filter(move |(_, entry)| {
            // The result of a step stands for the steps in its work, which a retry never reaches.
            let outer = entry.within.as_ref().and_then(|outer| self.steps.get(outer));
            let is_covered =
                matches!(entry.stage, Stage::Unreached) && outer.is_some_and(is_received);
            entry.sort != Sort::Sleep && !is_received(entry) && !is_covered
        })
    }

    fn entry(&mut self, name: &str) -> &mut Entry {
        self.steps.get_mut(name).expect("a claim keeps its entry")
    }
}

impl Entry {
    /// Returns the row from which a further claim of this name continues.
    fn check_reuse(&self, name: &str, sort: Sort) -> Result<Option<Row>, JobReport> {
        // The record of dropped work may or may not reach the store.
        let is_uncertain =
            self.sort != Sort::Sleep && self.row.as_ref().is_some_and(|row| !row.is_earlier);
        if is_uncertain || matches!(self.stage, Stage::Awaited | Stage::Received(_)) {
            return Err(JobReport::Failed(format!(
                "it has two steps named {name:?}; in a loop, add the item or its index to the name"
            )));
        }
        if self.sort != sort {
            return Err(JobReport::Failed(format!(
                "its step {name:?} was {}, but is now {}; use another name for another sort of step",
                self.sort.describe(),
                sort.describe()
            )));
        }
        Ok(self.row.clone())
    }

    fn number(&self) -> Option<u16> {
        self.row.as_ref().map(|row| row.number)
    }

    fn has_failed(&self) -> bool {
        if let Stage::Received(receipt) = &self.stage {
            return receipt.error.is_some();
        }
        let result = self.row.as_ref().and_then(|row| row.result.as_ref());
        result.is_some_and(|result| result.starts_with(ERR))
    }
}

impl Sort {
    fn describe(self) -> &'static str {
        match self {
            Self::Work => "work of its own",
            Self::Write => "a write to an entity",
            Self::Sleep => "a sleep",
        }
    }
}

fn too_many(name: &str) -> JobReport {
    JobReport::Broken(format!(
        "its step {name:?} is over the limit of {STEPS_MAX} steps with {RESULT_BYTES_MAX} bytes of \
         results; split the work into several jobs"
    ))
}
