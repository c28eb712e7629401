//! `ordu-world run`, `explain` and `shrink`: the commands that run one plan.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordu_world::explain::Subject;
use ordu_world::plan::Plan;
use ordu_world::{Failure, Report, hex, run_traced};
use serde_json::json;

use crate::args::Args;
use crate::commit::commit;
use crate::output::{CommandError, Outcome, print, status, verdict_name};

/// Runs one seed, writes a file if it fails, and prints the verdict.
pub(crate) fn run(args: &Args) -> Outcome {
    let plan = args.plan(args.get("seed").unwrap_or(0));
    let report = match &args.path("trace") {
        Some(path) => trace(&plan, path)?,
        None => ordu_world::run(&plan),
    };
    let violation = report.verdict.violation();
    let file = save_failure(&plan, &report, args)?;
    let class = violation.map(|violation| violation.class);
    let verdict = verdict_name(class);
    let hash = hex(report.trace_hash);
    let mut text = format!("{plan}\n{verdict}, trace {hash}\n");
    if let Some((violation, file)) = violation.zip(file.as_ref()) {
        text += &format!("{violation}\n{}\n{}", report.tail, replay_hint(file));
    }
    let json = json!({
        "seed": plan.seed,
        "profile": plan.profile.to_string(),
        "verdict": verdict,
        "violation": violation,
        "trace_hash": hash,
        "file": file,
    });
    print(args, json, &text).and(Ok(status(class)))
}

/// Runs a file or a seed, and prints the events of one name or child.
pub(crate) fn explain(args: &Args) -> Outcome {
    let plan = match args.get("seed") {
        Some(seed) => args.plan(seed),
        None => Plan::read(&args.value::<PathBuf>("file"))?,
    };
    let subject =
        args.get("name").map_or_else(|| Subject::Child(args.value("child")), Subject::Name);
    writeln!(io::stdout().lock(), "{plan}\n{}", ordu_world::explain::explain(&plan, &subject).1)?;
    Ok(ExitCode::SUCCESS)
}

/// Shrinks the failure at `path`, and writes it to the same directory.
pub(crate) fn shrink(args: &Args, path: &Path) -> Outcome {
    let plan = Plan::read(path)?;
    let failure = Failure::of(&plan, &ordu_world::replay(&plan), &commit());
    let failure = failure.ok_or(CommandError::Usage("nothing to shrink: the plan passes"))?;
    let small = ordu_world::shrink::shrink(&failure);
    let file = small.write(path.parent().unwrap_or(Path::new(".")))?;
    let before = plan.steps.len();
    let after = small.plan.steps.len();
    let text = format!("shrunk from {before} to {after} steps: {}", file.display());
    print(args, json!({ "file": file, "steps_before": before, "steps": after }), &text)
}

/// Writes a failed run and its complete trace to files, and returns the path of the failure file.
/// Shrinks the failure first unless `--no-shrink` is set.
pub(crate) fn save_failure(
    plan: &Plan,
    report: &Report,
    args: &Args,
) -> Result<Option<PathBuf>, CommandError> {
    // Only a failure needs the commit, and git takes longer than a small run.
    let failure = report.verdict.violation().and_then(|_| Failure::of(plan, report, &commit()));
    let Some(failure) = failure else { return Ok(None) };
    let failure =
        if args.has("no-shrink") { failure } else { ordu_world::shrink::shrink(&failure) };
    let path = failure.write(&args.value::<PathBuf>("failures"))?;
    trace(&failure.plan, &path.with_extension("trace"))?;
    Ok(Some(path))
}

pub(crate) fn trace(plan: &Plan, path: &Path) -> Result<Report, CommandError> {
    let traced = File::create(path).and_then(|file| run_traced(plan, BufWriter::new(file)));
    traced.map_err(CommandError::file_error(path))
}

pub(crate) fn replay_hint(path: &Path) -> String {
    format!("replay with: cargo run --release -p ordu-world -- replay {}\n", path.display())
}
