//! `ordu-world replay`: runs a failure again.

use std::fs;
use std::path::Path;

use ordu_world::plan::Plan;
use ordu_world::{Failure, hex};
use serde_json::json;

use crate::args::Args;
use crate::output::{CommandError, Outcome, print, status, verdict_name};
use crate::run::trace;

/// Replays the file at `path`, which contains a plan or a failure.
pub(crate) fn replay(args: &Args, path: &Path) -> Outcome {
    let plan = Plan::read(path)?;
    let report = ordu_world::replay(&plan);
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

/// Copies the file to the directory of `--keep`, if there is one.
fn keep(args: &Args, path: &Path) -> Result<(), CommandError> {
    let Some(directory) = &args.path("keep") else { return Ok(()) };
    let wrong = CommandError::file_error(directory);
    fs::create_dir_all(directory).map_err(&wrong)?;
    let name = path.file_name().unwrap_or(path.as_os_str());
    fs::copy(path, directory.join(name)).map_err(wrong)?;
    Ok(())
}
