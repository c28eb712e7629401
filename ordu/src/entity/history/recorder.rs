//! Makes the entry of a turn.

use ordu_core::internal::{Map, decode_first_text, hash64};
use ordu_core::{Blob, Name, WallTime};
use ordu_shards::{CallCommand, EntityGeneration, Principal, RowChanges, TurnCause};

use crate::encoding::arguments::IGNORABLE;
use crate::encoding::encode;
use crate::encoding::parts::{Parts, describe, name_of, split};
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::history::budget::{self, Budget};
use crate::entity::history::diff::Diff;
use crate::entity::history::entry::{Action, Cause, Change, Entry, Event, Value};
use crate::entity::history::run_name;
use crate::entity::redaction::arguments::{ArgumentMarks, split_reply};

/// Collects the parts of one entry.
pub(crate) struct Recorder(Entry);

impl Recorder {
    pub(crate) fn new(time: WallTime, cause: &TurnCause, event: Event) -> Self {
        Self(Entry::new(time, cause_of(cause), event))
    }

    /// Adds the `encoded` arguments of the method.
    pub(crate) fn add_arguments(&mut self, encoded: &[u8], marks: ArgumentMarks) {
        let last = if matches!(self.0.cause, Cause::Job(_)) { "outcome" } else { "reply" };
        let mut budget = Budget::new();
        self.0.arguments = arguments(encoded, marks, last, &mut budget);
        self.0.is_partial |= budget.is_exceeded();
    }

    /// Adds what differs between two encoded states, and what the turn has written to `rows`.
    pub(crate) fn add_changes(
        &mut self,
        (old, new): (&[u8], &[u8]),
        redacted: &[&str],
        (generation, rows): (EntityGeneration, &RowChanges),
    ) {
        let mut budget = Budget::new();
        self.0.changes = Diff::between(old, new, redacted, &mut budget);
        if !rows.is_empty() {
            self.add_collections((old, new), redacted, (generation, rows), &mut budget);
        }
        self.0.is_partial |= budget.is_exceeded();
    }

    fn add_collections(
        &mut self,
        (old, new): (&[u8], &[u8]),
        redacted: &[&str],
        (generation, rows): (EntityGeneration, &RowChanges),
        budget: &mut Budget,
    ) {
        let by_path = |found: StoredCollection| (found.path().to_owned(), found);
        let before = Map::from_iter(collections_in(old).into_iter().map(by_path));
        let stored = rows.writes.iter().filter(|(_, value)| value.is_some());
        let mut stored = Vec::from_iter(stored.map(|(row, _)| row));
        stored.sort_unstable();
        for after in collections_in(new) {
            let range = after.rows(generation);
            let below = |bound: &Blob| stored.partition_point(|row| *row < bound);
            let written = below(&range.end).saturating_sub(below(&range.start)) as u64;
            let old_len = before.get(after.path()).map_or(0, StoredCollection::entries);
            if (0 < written || old_len != after.entries()) && budget.admits_item() {
                let path = after.path()[1..].replace('/', ".");
                // Below a redacted field, even the path can have a confidential key.
                let top = redacted.iter().find(|top| path.starts_with(&format!("{top}.")));
                let path = path.split(".$redact.").next().unwrap_or_default();
                let path = budget.text(top.copied().unwrap_or(path));
                let new_len = after.entries();
                self.0.changes.push(Change::Collection { path, written, old_len, new_len });
            }
        }
    }

    /// `marks_of` returns the marks of a job.
    pub(crate) fn add_actions(
        &mut self,
        commands: &[CallCommand],
        marks_of: &dyn Fn(&str) -> ArgumentMarks,
    ) {
        let mut budget = Budget::new();
        for command in commands {
            if !budget.admits_item() {
                break;
            }
            self.0.actions.push(match command {
                CallCommand::Send(message) => Action::Sent {
                    to: budget.entity(&message.to),
                    method: budget.text(&message.call.method),
                    awaits_reply: message.reply_to.is_some(),
                },
                CallCommand::SetTimer(timer) => Action::SetTimer {
                    name: budget.text(&timer.name),
                    method: budget.text(&timer.call.method),
                    due: timer.due,
                },
                CallCommand::CancelTimer(name) => Action::CancelledTimer(budget.text(name)),
                CallCommand::StartJob(job) => {
                    let marks = marks_of(&job.call.method);
                    let encoded = without_names(&job.call.message).unwrap_or_default();
                    Action::StartedJob {
                        name: budget.text(&job.name),
                        method: budget.text(&job.call.method),
                        arguments: arguments(encoded, marks, "", &mut budget),
                    }
                }
                CallCommand::CancelJob(name) => Action::CancelledJob(budget.text(name)),
            });
        }
        self.0.is_partial |= budget.is_exceeded();
    }

    /// Returns the entry, unless it would only crowd out others.
    ///
    /// A turn that does nothing is news if its cause `comes_once`, like a payment notice that the
    /// entity ignores. Callers and periodic timers can repeat such a turn without end.
    pub(crate) fn finish(self, comes_once: bool) -> Option<Blob> {
        let Self(entry) = self;
        let is_timer =
            |action: &Action| matches!(action, Action::SetTimer { .. } | Action::CancelledTimer(_));
        // Hooks set the same timers at every wake.
        let is_hook = entry.cause == Cause::Hook;
        let has_acted = entry.actions.iter().any(|action| !(is_hook && is_timer(action)));
        let is_operator = matches!(entry.cause, Cause::Operator { .. });
        (has_acted || !entry.changes.is_empty() || comes_once || is_operator)
            .then(|| entry.encode())
    }
}

/// Returns the arguments in a message, which follow its kind and its method.
fn without_names(mut message: &[u8]) -> Option<&[u8]> {
    for _ in 0..2 {
        message = message.get(decode_first_text(message).ok()?.1..)?;
    }
    Some(message)
}

/// Returns the [record](ordu_shards::Repair::Correct::record) of the `encoded` arguments of a
/// correction.
pub(crate) fn record_correction(encoded: &[u8], marks: ArgumentMarks) -> Blob {
    let mut budget = Budget::new();
    let arguments = arguments(encoded, marks, "reply", &mut budget);
    encode(&(arguments, budget.is_exceeded())).expect("values have only plain fields").into()
}

/// The reply that a reply method gets has the name `last`.
fn arguments(
    encoded: &[u8],
    marks: ArgumentMarks,
    last: &str,
    budget: &mut Budget,
) -> Vec<(String, Value)> {
    let (given, reply) = split_reply(encoded);
    let mut named = match split(given) {
        Parts::Map(entries) => Vec::from_iter(entries.into_iter().map(|(key, value)| {
            let name = name_of(key).map_or_else(|| describe(key), str::to_owned);
            let is_redacted = marks.hides(Some(&name));
            (name, value, is_redacted)
        })),
        Parts::List(_) | Parts::Scalar => vec![(String::new(), given, marks.hides(None))],
    };
    named.retain(|(name, ..)| name != IGNORABLE);
    named.extend(reply.map(|value| (last.to_owned(), value, marks.hides_reply())));
    let record = |(name, value, is_redacted): (String, &[u8], bool)| {
        budget.admits_item().then(|| {
            (budget.text(&name), if is_redacted { Value::Redacted } else { budget.value(value) })
        })
    };
    named.into_iter().map_while(record).collect()
}

/// Clients put anything into a key, even a session token. So the history only has a short hash,
/// which shows whether two calls had the same key. The name of a repair run is Ordu's own.
fn shown_key(key: &Name) -> String {
    let text = key.to_text();
    match run_name::start_of(&text) {
        Some(_) => text,
        None => format!("#{:08x}", hash64(key.as_bytes()) as u32),
    }
}

fn cause_of(cause: &TurnCause) -> Cause {
    match cause.clone() {
        TurnCause::Caller { by, idempotency_key } => {
            let idempotency_key = idempotency_key.as_ref().map(shown_key);
            match by {
                Some(Principal { name, is_operator: true }) => {
                    Cause::Operator { name, idempotency_key }
                }
                by => Cause::Caller { name: by.map(|by| by.name), idempotency_key },
            }
        }
        TurnCause::Sender(sender, job) => Cause::Sender { entity: budget::name_of(&sender), job },
        TurnCause::Reply(sender) => Cause::Reply(budget::name_of(&sender)),
        TurnCause::Job(name) => Cause::Job(name),
        TurnCause::Timer(name) => Cause::Timer(name),
        TurnCause::Hook => Cause::Hook,
    }
}
