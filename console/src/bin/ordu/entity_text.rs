//! Kinds and entities for people.

use std::slice;

use ordu_console::model::{
    Backlog, Collection, Entity, Entry, Json, Kind, Location, Method, Step, StepState, Steps,
    StoredCall, StuckCall,
};

use crate::client::Failure;
use crate::text::{kind_numbers, line, table};

/// The length of the lists of notable entities.
const LISTED_MAX: usize = 10;

/// The output with `--json` has the whole arguments and results.
const VALUE_CHARS_MAX: usize = 80;

pub(crate) fn kinds(kinds: &[Kind]) -> String {
    let methods = kinds
        .iter()
        .flat_map(|kind| kind.methods.iter().map(|method| [kind.name.clone(), signature(method)]));
    let failing = kinds.iter().flat_map(|kind| {
        kind.failing.iter().map(|(key, reason)| [format!("{} {key}", kind.name), reason.clone()])
    });
    kind_numbers(kinds)
        + &section(["KIND", "METHOD"], methods)
        + &section(["FAILING", "WHY"], failing)
}

pub(crate) fn kind(kind: &Kind, backlog: &Result<Backlog, Failure>) -> String {
    let text = kinds(slice::from_ref(kind))
        + &ranking(["BUSIEST", "TURNS/S"], &kind.busiest)
        + &ranking(["LARGEST", "BYTES"], &kind.largest);
    let Backlog { messages, with_messages, jobs, with_jobs, complete, .. } = match backlog {
        Ok(backlog) => backlog,
        Err(failure) => return text + "\n" + &line(&format!("The backlog is unknown: {failure}")),
    };
    let bound = if *complete { "" } else { "at least " };
    text + &format!("\nMessages that wait: {bound}{messages}\nEntities with a job: {bound}{jobs}\n")
        + &ranking(["WITH MESSAGES", "COUNT"], with_messages)
        + &section(["WITH A JOB"], with_jobs.iter().take(LISTED_MAX).map(|key| [key.clone()]))
}

/// Returns all that is failing, old or paused. `gaps` say why that may be incomplete.
pub(crate) fn attention(kinds: &[Kind], gaps: &[String]) -> String {
    let mut rollbacks = Vec::new();
    let mut pauses = Vec::new();
    for kind in kinds {
        let name = &kind.name;
        for (key, reason) in &kind.failing {
            if kind.stuck.iter().all(|call| call.entity.key != *key) {
                rollbacks.push([format!("{name} {key}"), reason.clone()]);
            }
        }
        if 0 < kind.paused_shards {
            pauses.push([format!("the whole kind {name}")]);
        }
        pauses.extend(kind.paused.iter().map(|key| [format!("{name} {key}")]));
        if kind.paused.len() < kind.paused_count {
            pauses.push([format!(
                "{} more of the kind {name}",
                kind.paused_count - kind.paused.len()
            )]);
        }
    }
    let text = stuck_calls(kinds.iter().flat_map(|kind| &kind.stuck))
        + &section(["FAILED RECENTLY", "WHY"], rollbacks.into_iter())
        + &section(["PAUSED"], pauses.into_iter())
        + &section(["INCOMPLETE"], gaps.iter().map(|gap| [gap.clone()]));
    if text.is_empty() {
        line("Nothing is failing, old or paused.")
    } else {
        text.trim_start().to_owned()
    }
}

pub(crate) fn stuck_calls<'a>(calls: impl Iterator<Item = &'a StuckCall>) -> String {
    let row = |call: &StuckCall| {
        [
            call.entity.to_string(),
            call.what.clone(),
            call.trouble.clone(),
            duration(call.age_ms),
            call.reason.clone(),
        ]
    };
    section(["ENTITY", "STORED CALL", "TROUBLE", "AGE", "WHY"], calls.map(row))
}

pub(crate) fn entity(entity: &Entity) -> String {
    let mut text =
        entity.location.as_ref().map_or_else(|| line("No owner has responded"), location);
    text.extend(
        entity.changed_ms.map(|at| line(&format!("Last changed {}", moment(at, entity.time_ms)))),
    );
    text.extend(entity.problem.iter().map(|problem| line(&format!("Problem: {problem}"))));
    text += &match entity.tag.as_ref().zip(entity.version) {
        Some((tag, version)) => {
            format!("\nState (version {version}, tag {tag}):\n{}", json(&entity.state))
        }
        None => line("It has no stored state"),
    };
    let now = entity.time_ms;
    text += &section(["COLLECTION", "TYPE", "ENTRIES"], entity.collections.iter().map(collection));
    text += &section(
        ["STORED CALL", "NAME/PEER", "RUNS", "STATE", "AGE", "ATTEMPTS", "ID", "LAST ERROR"],
        entity.calls.iter().map(|own| stored_call(own, now)),
    );
    text + if entity.has_more_calls { "The entity may have more stored calls.\n" } else { "" }
}

fn location(Location { node, shard, awake, turn, waiting, paused, .. }: &Location) -> String {
    let mode = if *awake { "Awake" } else { "Asleep" };
    let mut text = line(&format!("{mode} in shard {shard} on {node}"));
    if let Some(turn) = turn {
        let time = duration(turn.for_ms);
        text +=
            &line(&format!("It has run {} for {time}, and {waiting} wait behind it", turn.runs));
    }
    if *paused {
        text += "Its stored calls are paused; see `ordu resume-calls`\n";
    }
    text
}

fn collection(Collection { path, is_log, entries, .. }: &Collection) -> [String; 3] {
    [path.clone(), if *is_log { "log" } else { "map" }.to_owned(), entries.to_string()]
}

fn stored_call(stored: &StoredCall, now: u64) -> [String; 8] {
    let mut state = vec![stored.state.label().to_owned()];
    state.extend(stored.ending.then(|| "ending".to_owned()));
    state.extend(stored.next_ms.map(|at| format!("due {}", moment(at, now))));
    state.extend(stored.period_ms.map(|period| format!("every {}", duration(period))));
    state.extend(stored.schedule.clone());
    let peer = stored.peer.as_ref().map(ToString::to_string);
    let mut name = stored.name.clone().or(peer).unwrap_or_else(|| "outside".to_owned());
    name.extend(stored.job_id.iter().map(|id| format!(" ({id})")));
    [
        stored.role.label().to_owned(),
        name,
        shortened(format!("{} {}", stored.method, stored.arguments)),
        state.join(", "),
        stored.created_ms.map(|at| duration(now.saturating_sub(at))).unwrap_or_default(),
        stored.attempts.to_string(),
        // The commands take the name of a timer or a job.
        if stored.name.is_some() { String::new() } else { stored.id.clone() },
        stored.last_error.clone().unwrap_or_default(),
    ]
}

pub(crate) fn steps(Steps { steps, earlier, .. }: &Steps) -> String {
    let text = table(["STEP", "STATE", "RESULT", "IDEMPOTENCY KEY"], steps.iter().map(step));
    if *earlier == 0 {
        return text;
    }
    text + &format!("Earlier steps: {earlier}; `ordu steps` without --last lists all.\n")
}

pub(crate) fn step(Step { name, state, receiver, key, result, .. }: &Step) -> [String; 4] {
    let is_waiting = *state == StepState::Waiting;
    let state = match receiver {
        Some(receiver) if is_waiting => format!("waiting for {receiver}"),
        Some(receiver) => format!("{} at {receiver}", state.label()),
        None => state.label().to_owned(),
    };
    let result = if is_waiting { String::new() } else { shortened(result.to_string()) };
    [name.clone(), state, result, key.clone().unwrap_or_default()]
}

pub(crate) fn entry(entry: &Entry) -> String {
    let key = entry.raw_key.clone().unwrap_or_else(|| entry.key.to_string());
    line(&format!("{key}  {}", entry.value))
}

/// Returns indented JSON that is safe for a terminal, and still means the same.
pub(crate) fn json(value: &Json) -> String {
    let mut text = String::new();
    for letter in format!("{value:#}\n").chars() {
        match letter {
            '\u{7f}'..='\u{9f}' => text += &format!("\\u{:04x}", u32::from(letter)),
            _ => text.push(letter),
        }
    }
    text
}

fn signature(Method { name, parameters, only_reads, exposed, is_log, .. }: &Method) -> String {
    let parameters = Vec::from_iter(parameters.iter().map(|(name, ty)| format!("{name}: {ty}")));
    let effect = match (is_log, only_reads) {
        (true, _) => ", a log",
        (false, true) => ", which reads",
        (false, false) => "",
    };
    format!("{name}({}){effect}{}", parameters.join(", "), if *exposed { ", exposed" } else { "" })
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn moment(at_ms: u64, now_ms: u64) -> String {
    let distance = duration(at_ms.abs_diff(now_ms));
    if at_ms < now_ms { format!("{distance} ago") } else { format!("in {distance}") }
}

fn duration(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| 2 * length <= ms).unwrap_or((1, "ms"));
    format!("{} {unit}", ms / length)
}

fn ranking(headings: [&str; 2], entities: &[(String, impl ToString)]) -> String {
    let first = entities.iter().take(LISTED_MAX);
    section(headings, first.map(|(key, amount)| [key.clone(), amount.to_string()]))
}

/// Returns a table after an empty line, or nothing without rows.
fn section<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut rows = rows.peekable();
    if rows.peek().is_none() { String::new() } else { format!("\n{}", table(headings, rows)) }
}
