//! The command `history`, and the entries of a history for people.

use ordu_console::model::{
    Cause, Change, EndedJob, Entity, History, HistoryEntry, Json, TurnAction,
};
use serde::Serialize;

use crate::client::Failure;
use crate::whole_kinds::Progress;
use crate::{Run, entity_text, text};

const PAGE_MAX: u64 = 1_000;

/// A line of the output with `--json`.
#[derive(Serialize)]
struct KeyedEntry<'a> {
    key: &'a str,
    #[serde(flatten)]
    entry: &'a HistoryEntry,
}

impl Run<'_> {
    pub(crate) fn history(&self) -> Result<(), Failure> {
        let since = self.option("since").and_then(|millis| millis.parse().ok()).unwrap_or(0);
        let last = self.options.get_one("last").copied().unwrap_or(u64::MAX);
        let chosen = self.chosen_keys()?;
        let has_many = chosen.is_some();
        let notices = Progress::new();
        for key in &chosen.unwrap_or_else(|| [self.value("key")].into()) {
            let mut entries = self.read_history(key, since, last)?;
            match entries.first() {
                Some(first) if 1 < first.number && since <= first.time_ms => {
                    // A repair that is computed from a part of the past would be wrong.
                    if (entries.len() as u64) < last {
                        let time = text::timestamp(first.time_ms);
                        notices
                            .say(&format!("{key}: the entries before {time} are no longer kept"));
                    }
                }
                Some(_) => (),
                None => {
                    self.client.get::<Entity>("entity", &[self.kind(), ("key", Some(key))])?;
                    notices.say(&format!("{key}: no history; its kind needs the option `history`"));
                }
            }
            entries.retain(|entry| since <= entry.time_ms);
            for (index, entry) in entries.iter().enumerate() {
                let heading = || text::line(&format!("== {} {key}", self.value("kind")));
                let heading = (has_many && index == 0).then(heading).unwrap_or_default();
                self.print(&KeyedEntry { key, entry }, || heading + &describe(entry))?;
            }
        }
        Ok(())
    }

    /// Returns up to the `last` entries, and stops with the page that reaches back before `since`.
    pub(crate) fn read_history(
        &self,
        key: &str,
        since: u64,
        last: u64,
    ) -> Result<Vec<HistoryEntry>, Failure> {
        let mut entries = Vec::<HistoryEntry>::new();
        let goes_on = |first: &HistoryEntry| 1 < first.number && since <= first.time_ms;
        while (entries.len() as u64) < last && entries.first().is_none_or(goes_on) {
            let before = entries.first().map(|first| first.number.to_string());
            let limit = (last - entries.len() as u64).min(PAGE_MAX).to_string();
            let query = [
                self.kind(),
                ("key", Some(key)),
                ("before", before.as_deref()),
                ("limit", Some(&limit)),
            ];
            let page: History = self.client.get("history", &query)?;
            if page.entries.is_empty() {
                break;
            }
            entries.splice(..0, page.entries);
        }
        Ok(entries)
    }
}

pub(crate) fn describe(entry: &HistoryEntry) -> String {
    let cause = cause(&entry.cause);
    let headline = match (&entry.method, &entry.job, &entry.call) {
        (Some(method), ..) => format!("{}  <- {cause}", invocation(method, &entry.arguments)),
        (_, Some(job), _) => format!("{cause} {}", ending(job)),
        (_, _, Some(call)) => format!("{cause} {}", action(call)),
        (None, None, None) => format!("{cause} {} the entity", entry.event),
    };
    let mut details = Vec::from_iter(entry.changes.iter().map(change));
    details.extend(entry.actions.iter().map(action));
    if let Some(job) = &entry.job {
        details.push(format!("job id {}", job.id));
        let label = if job.unfinished.is_some() { "last error" } else { "an earlier attempt" };
        details.extend(job.last_error.iter().map(|error| format!("{label}: {error}")));
        for step in &job.steps {
            let [name, state, result, key] = entity_text::step(step);
            let key = if key.is_empty() { key } else { format!(", idempotency key {key}") };
            details.push(format!("step {name}: {state} {result}{key}"));
        }
    }
    details.extend(entry.partial.then(|| "and more, which the history has no room for".into()));
    let details = details.iter().map(|detail| text::line(&format!("    {detail}")));
    text::line(&format!("{}  {headline}", text::timestamp(entry.time_ms)))
        + &String::from_iter(details)
}

fn cause(Cause { sort, name, entity, idempotency_key, .. }: &Cause) -> String {
    let text = match (entity, name.as_deref()) {
        (Some(entity), Some(job)) => format!("job {job} of {entity}"),
        (Some(entity), None) if sort == "reply" => format!("reply of {entity}"),
        (Some(entity), None) => format!("message of {entity}"),
        (None, None) if sort == "caller" => "the application's code".into(),
        (None, None | Some("")) => sort.clone(),
        (None, Some(name)) => format!("{sort} {name}"),
    };
    let label = if sort == "operator" { "run or key" } else { "key" };
    text + &String::from_iter(idempotency_key.iter().map(|key| format!(", {label} {key}")))
}

fn ending(EndedJob { attempts, unfinished, .. }: &EndedJob) -> String {
    let attempts = if *attempts == 1 { "1 attempt".into() } else { format!("{attempts} attempts") };
    match unfinished {
        Some(reason) => format!("ended without a result after {attempts}: {reason}"),
        None => format!("returned after {attempts}"),
    }
}

fn change(Change { path, old, new, written, .. }: &Change) -> String {
    let path = if path.is_empty() { "state" } else { path };
    match (old.as_ref().map(value), new.as_ref().map(value), written) {
        (Some(old), Some(new), Some(written)) => {
            format!("{path}: length {old} -> {new}, {written} written")
        }
        (Some(old), Some(new), None) => format!("{path}: {old} -> {new}"),
        (None, new, _) => format!("{path}: added {}", new.unwrap_or_default()),
        (Some(old), None, _) => format!("{path}: removed {old}"),
    }
}

fn action(TurnAction { verb, name, entity, method, arguments, due_ms, .. }: &TurnAction) -> String {
    let subject = name.clone().or(entity.as_ref().map(ToString::to_string));
    let mut text = verb.clone() + &subject.map(|subject| format!(" {subject}")).unwrap_or_default();
    if let Some(method) = method {
        text += ": ";
        text += &arguments.as_ref().map_or(method.clone(), |given| invocation(method, given));
    }
    text.extend(due_ms.map(|due| format!(" at {}", text::timestamp(due))));
    text
}

fn invocation(method: &str, arguments: &Json) -> String {
    let argument = |(name, given): (String, Json)| format!("{name}: {}", value(&given));
    format!("{method}({})", Vec::from_iter(arguments.fields().into_iter().map(argument)).join(", "))
}

fn value(value: &Json) -> String {
    match &value.fields()[..] {
        [(tag, _)] if tag == "$redacted" => "(redacted)".to_owned(),
        [(tag, text), (_, bytes)] if tag == "$abbreviated" => format!("{text}… ({bytes} bytes)"),
        _ => value.to_string(),
    }
}
