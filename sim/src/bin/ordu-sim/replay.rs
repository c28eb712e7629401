//! `ordu-sim replay`: runs a failure again.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use ordu_core::DecodeError;
use ordu_core::flight::{Dump, ReplayError};
use ordu_sim::plan::Plan;
use ordu_sim::{Class, Failure, hex};
use serde_json::json;

use crate::args::Args;
use crate::output::{CommandError, Outcome, print, status, verdict_name};
use crate::run::trace;

/// Replays the file at `path`, which contains a plan, a failure or the dump of a node.
pub(crate) fn replay(args: &Args, path: &Path) -> Outcome {
    let bytes = fs::read(path).map_err(CommandError::file_error(path))?;
    match Dump::decode(&bytes) {
        Ok(dump) => return replay_dump(args, path, &dump),
        Err(DecodeError::OtherKind { .. }) => {}
        Err(error) => {
            return Err(CommandError::Dump { path: path.to_owned(), reason: error.to_string() });
        }
    }
    let plan = Plan::read(path)?;
    let report = ordu_sim::replay(&plan);
    if let Some(file) = &args.path("trace") {
        trace(&plan, file)?;
    }
    keep(args, path)?;
    let violation = report.verdict.violation();
    let hash = hex(report.trace_hash);
    let class = violation.map(|violation| violation.class);
    let is_same = Failure::read(path).ok().map(|failure| hash == failure.trace_hash);
    let before = match is_same {
        Some(true) => ", same as recorded",
        Some(false) => ", differs from the recorded one",
        None => "",
    };
    let mut text = format!("{plan}\n{}, twice, trace {hash}{before}\n", verdict_name(class));
    text.extend(violation.map(ToString::to_string));
    let json = json!({
        "file": path,
        "seed": plan.seed,
        "verdict": verdict_name(class),
        "violation": violation,
        "trace_hash": hash,
        "same_as_before": is_same,
    });
    print(args, json, &text).and(Ok(status(class)))
}

/// Replays the recorded inputs of a node, and checks that it reaches the recorded state.
fn replay_dump(args: &Args, path: &Path, dump: &Dump) -> Outcome {
    let replayed = catch_unwind(AssertUnwindSafe(|| dump.replay()));
    let panicked = replayed.is_err();
    // A dump that ends in a panic has no final state. Its replay panics again, or the bug is fixed.
    let class = match (dump.state_hash, replayed) {
        (Some(_), Ok(Ok(_))) | (None, Ok(Err(ReplayError::PanicNotReproduced))) => None,
        (Some(_), Ok(Err(_))) => Some(Class::NonDeterminism),
        (_, Err(_)) | (None, Ok(_)) => Some(Class::Panic),
    };
    keep(args, path)?;
    let node = &dump.config.id;
    let inputs = dump.count;
    let reason = format!("{:?}", dump.reason);
    let hash = dump.state_hash.map_or("none because of a panic".to_owned(), hex);
    let outcome = if panicked { "panicked".to_owned() } else { verdict_name(class) };
    let events = Vec::from_iter(dump.notes.iter().map(|(at, note)| format!("{at} {note}")));
    let mut text = String::from_iter(events.iter().map(|line| format!("{line}\n")));
    text += &format!("{inputs} inputs of {node}, dumped on {reason}, state {hash}: {outcome}");
    let json = json!({
        "file": path,
        "node": node.to_string(),
        "inputs": inputs,
        "reason": reason,
        "state_hash": hash,
        "entity_events": events,
        "verdict": verdict_name(class),
    });
    print(args, json, &text).and(Ok(status(class)))
}

/// Copies the file to the directory of `--keep`, if there is one.
fn keep(args: &Args, path: &Path) -> Result<(), CommandError> {
    let Some(directory) = &args.path("keep") else { return Ok(()) };
    let wrong = CommandError::file_error(directory);
    fs::create_dir_all(directory).map_err(&wrong)?;
    let name = path.file_name().unwrap_or(path.as_os_str());
    fs::copy(path, directory.join(name)).map_err(wrong)?;
    Ok(())
}
