//! The output for people.

use ordu_console::model::{
    Child, ChildDetail, ChildName, Entities, Event, Health, Kind, Member, NameEntry, Plan,
    Severity, Snapshot,
};

use crate::events::missing;

/// The maximum number of events in `top`.
const EVENTS_SHOWN: usize = 10;

pub(crate) fn members(members: &[Member]) -> String {
    let row = |member: &Member| {
        let labels = member.labels.iter().map(|(key, value)| format!("{key}={value}"));
        [
            member.id.clone(),
            member.status.clone(),
            if member.voter { format!("{},voter", member.role) } else { member.role.clone() },
            member.children.to_string(),
            member.cordon.clone().unwrap_or_default(),
            member.address.clone().unwrap_or_default(),
            member.kinds.join(","),
            labels.collect::<Vec<_>>().join(","),
        ]
    };
    let headings = ["NODE", "STATUS", "ROLE", "CHILDREN", "CORDON", "ADDRESS", "KINDS", "LABELS"];
    table(headings, members.iter().map(row))
}

pub(crate) fn children(children: &[&Child]) -> String {
    let row = |child: &&Child| {
        [
            child.name.clone().unwrap_or_default(),
            child.state.as_str().to_owned(),
            child.node.clone().unwrap_or_default(),
            child.kind.clone(),
            child.supervisor.clone(),
            short(&child.id),
        ]
    };
    table(["NAME", "STATE", "NODE", "KIND", "SUPERVISOR", "ID"], children.iter().map(row))
}

pub(crate) fn names(names: &[NameEntry]) -> String {
    let row = |entry: &NameEntry| {
        [entry.name.clone(), entry.node.clone(), entry.process.clone(), child_name(&entry.child)]
    };
    table(["NAME", "NODE", "PROCESS", "CHILD"], names.iter().map(row))
}

pub(crate) fn child_name(child: &Option<ChildName>) -> String {
    let name = |child: &ChildName| child.name.clone().unwrap_or_else(|| short(&child.id));
    child.as_ref().map(name).unwrap_or_default()
}

pub(crate) fn plan(plan: &Plan) -> String {
    let rows = plan.moves.iter().map(|planned| {
        let name = planned.name.clone().unwrap_or_default();
        [
            name,
            planned.from.clone(),
            planned.to.clone(),
            planned.supervisor.clone(),
            short(&planned.child),
        ]
    });
    let mut text = match (plan.moves.len(), plan.staying) {
        (0, 0) => line("No child would move."),
        (0, _) => line("No child can move."),
        _ => table(["NAME", "FROM", "TO", "SUPERVISOR", "ID"], rows),
    };
    let paused = |name| line(&format!("The moves of supervisor {name} are paused."));
    text.extend(plan.paused.iter().map(paused));
    text
}

pub(crate) fn health(health: &Health) -> String {
    let summary = match (health.ready, health.problems.is_empty()) {
        (true, true) => "The node is ready, and no member has a problem.",
        (true, false) => "The node is ready, but the cluster has problems:",
        (false, _) => "The node is not ready.",
    };
    let problems = health.problems.iter().map(|problem| {
        let severity = match problem.severity {
            Severity::Info => "info",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        line(&format!("  {severity}: {}: {}", problem.code, problem.text))
    });
    line(summary) + &problems.collect::<String>() + &missing(&health.gaps)
}

pub(crate) fn detail(detail: &ChildDetail) -> String {
    let Child { id, name, kind, supervisor, .. } = &detail.child;
    let name = name.as_deref().unwrap_or("child");
    let mut text = line(&format!("{name} (kind {kind}, supervisor {supervisor}, id {id})")) + "\n";
    text.extend(detail.sentences.iter().map(|sentence| line(sentence)));
    if let Some(failure) = &detail.last_failure {
        text +=
            &line(&format!("Last failure, at {}: {}", timestamp(failure.time_ms), failure.text));
    }
    let groups: Vec<_> = detail.groups.iter().map(|group| group.name.clone()).collect();
    for (heading, names) in [("Names", &detail.names), ("Groups", &groups)] {
        if !names.is_empty() {
            text += &line(&format!("{heading}: {}", names.join(", ")));
        }
    }
    let candidates =
        detail.explanation["candidates"].as_array().into_iter().flatten().map(|candidate| {
            let text = |field: &str| candidate[field].as_str().unwrap_or_default().to_owned();
            [text("node"), candidate["children"].to_string(), text("exclusion")]
        });
    text +=
        &format!("\n{}\n", table(["CANDIDATE", "OTHER CHILDREN", "EXCLUDED BECAUSE"], candidates));
    if let Some(mailbox) = &detail.mailbox {
        text += &format!("Messages in the mailbox: {}\n", mailbox.length);
    }
    text + &state(&detail.state, &detail.state_note) + &events(&detail.events)
}

fn state(state: &Option<serde_json::Value>, note: &Option<String>) -> String {
    match (state, note) {
        (Some(state), _) => line(&format!("State: {state}")),
        (None, Some(note)) => line(&format!("No state: {note}")),
        (None, None) => String::new(),
    }
}

pub(crate) fn kind_numbers(kinds: &[Kind]) -> String {
    let row = |kind: &Kind| {
        [
            kind.name.clone(),
            kind.calls_per_second.to_string(),
            kind.failures_per_second.to_string(),
            format!("{} ms", kind.mean_ms),
            format!("{} ms", kind.max_ms),
            kind.awake.to_string(),
            kind.waiting.to_string(),
            format!("{} s", kind.message_delay_ms / 1_000),
            kind.failing_count.to_string(),
        ]
    };
    let headings =
        ["KIND", "CALLS/S", "ERRORS/S", "MEAN", "MAX", "AWAKE", "WAITING", "DELAY", "FAILING"];
    let silent = kinds.first().map(|kind| &kind.unreported).filter(|nodes| !nodes.is_empty());
    let note = silent.map(|nodes| line(&format!("The numbers lack {}.", nodes.join(", "))));
    table(headings, kinds.iter().map(row)) + &note.unwrap_or_default()
}

fn entities(observer: &str, Entities { kinds, commit_ms, batch_size, .. }: &Entities) -> String {
    if kinds.is_empty() {
        return String::new();
    }
    let commits = commit_ms.zip(*batch_size).map(|(ms, records)| {
        line(&format!("A commit of {observer} takes {ms} ms, and has {records} records."))
    });
    format!("\n{}{}", kind_numbers(kinds), commits.unwrap_or_default())
}

/// Returns one screen. If the terminal has a `size`, omits the oldest events and then the last
/// lines, until the screen fits.
pub(crate) fn top(snapshot: &Snapshot, size: Option<(usize, usize)>) -> String {
    let Snapshot { cluster, observer, supervisors, .. } = snapshot;
    let children: usize = supervisors.iter().map(|supervisor| supervisor.children).sum();
    let running: usize = snapshot.members.iter().map(|member| member.children).sum();
    let time = clock(snapshot.time_ms);
    let latest = snapshot.events.len();
    let title = format!("{cluster}, seen by {observer} at {time}: {running} of {children} run");
    let supervisors = supervisors.iter().map(|supervisor| {
        let quorum = format!(
            "{} ({} of {})",
            if supervisor.has_quorum { "yes" } else { "no" },
            supervisor.up,
            supervisor.of
        );
        let moves = if supervisor.moves_paused { "paused" } else { "" };
        [
            supervisor.name.clone(),
            supervisor.mode.clone(),
            supervisor.children.to_string(),
            quorum,
            moves.to_owned(),
        ]
    });
    let head = format!(
        "{}{}{}\n{}\n{}",
        line(&title),
        health(&snapshot.health),
        entities(observer, &snapshot.entities),
        members(&snapshot.members),
        table(["SUPERVISOR", "MODE", "CHILDREN", "QUORUM", "MOVES"], supervisors),
    );
    let size = size.unwrap_or((usize::MAX, usize::MAX));
    let screen = |count| head.clone() + &events(&snapshot.events[latest.saturating_sub(count)..]);
    let mut screens = (1..=EVENTS_SHOWN).rev().map(screen);
    screens.find(|text| visible(text, size) == *text).unwrap_or_else(|| visible(&head, size))
}

/// Returns the first lines of `text` that a terminal shows without scrolling. Long lines wrap, and
/// the cursor needs the last row.
fn visible(text: &str, (width, height): (usize, usize)) -> String {
    let mut rows = 0;
    let fits = |line: &&str| {
        rows += line.chars().count().div_ceil(width.max(1)).max(1);
        rows < height
    };
    text.lines().take_while(fits).map(line).collect()
}

pub(crate) fn events(events: &[Event]) -> String {
    let rows = events.iter().map(|event| [timestamp(event.time_ms), event.text.clone()]);
    if events.is_empty() { String::new() } else { format!("\n{}", table(["TIME", "EVENT"], rows)) }
}

fn clock(time_ms: u64) -> String {
    let seconds = time_ms / 1_000;
    format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

fn short(id: &str) -> String {
    id.chars().take(12).collect()
}

/// Returns a time in the form that the options of the command line take.
pub(crate) fn timestamp(ms: u64) -> String {
    let time = i64::try_from(ms / 1_000).ok().and_then(|s| jiff::Timestamp::from_second(s).ok());
    time.map_or_else(|| "never".to_owned(), |time| time.to_string())
}

pub(crate) fn line(text: &str) -> String {
    harmless(text) + "\n"
}

/// Replaces control characters. Text from the cluster must not send commands to the terminal, or
/// change the direction of its line.
fn harmless(text: &str) -> String {
    let sets_direction = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|c: char| c.is_control() || sets_direction(c), " ")
}

/// Aligns the columns. An empty cell shows a dash.
pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    grid(headings.map(String::from).into(), rows.map(Vec::from))
}

/// Like [`table`], for rows of any length.
pub(crate) fn grid(headings: Vec<String>, rows: impl Iterator<Item = Vec<String>>) -> String {
    let cell = |text: String| if text.is_empty() { "-".to_owned() } else { harmless(&text) };
    let mut all = Vec::<Vec<String>>::new();
    let mut widths = Vec::new();
    for row in [headings].into_iter().chain(rows) {
        let row = Vec::from_iter(row.into_iter().map(cell));
        widths.resize(widths.len().max(row.len()), 0);
        for (width, text) in widths.iter_mut().zip(&row) {
            *width = text.chars().count().max(*width);
        }
        all.push(row);
    }
    let lines = all.iter().map(|row| {
        let padded = |(text, width): (&String, &usize)| {
            text.clone() + &" ".repeat(width + 2 - text.chars().count())
        };
        line(row.iter().zip(&widths).map(padded).collect::<String>().trim_end())
    });
    lines.collect()
}
