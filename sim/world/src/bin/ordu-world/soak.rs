//! `ordu-world soak`: runs many plans.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::sync::Mutex;

use indicatif::{ProgressBar, ProgressStyle};
use ordu_sim::Class;
use ordu_sim::internal::locked;
use ordu_world::Check;
use ordu_world::soak::{SoakOptions, SoakSummary};
use serde_json::json;

use crate::args::Args;
use crate::commit::{base_seed, commit};
use crate::output::{Outcome, print, status};
use crate::run::{replay_hint, save_failure};

/// How many failures are shrunk and saved.
const FAILURES_KEPT: usize = 5;
/// Without a terminal, a line of progress is printed after so many runs.
const PROGRESS_EVERY: u64 = 1_000;

/// Runs many seeds, writes files for the first failures, and prints the totals.
pub(crate) fn soak(args: &Args) -> Outcome {
    let commit = commit();
    let seeds = args.value("seeds");
    let base = args.get("base-seed").unwrap_or_else(|| base_seed(&commit));
    let choice = args.value("profile");
    let options =
        SoakOptions { seeds: base..base.saturating_add(seeds), choice, jobs: args.jobs() };
    eprintln!("running {seeds} seeds from {base}, commit {commit}");
    let bar = progress_bar(seeds);
    let shown = Mutex::new(BTreeSet::new());
    let summary = ordu_world::soak::soak(&options, |summary| {
        // A soak can take hours, so each failed seed is named at once.
        for seed in summary.failures.keys().filter(|seed| locked(&shown).insert(**seed)) {
            bar.suspend(|| eprintln!("the seed {seed} has failed"));
        }
        bar.set_position(summary.tally.runs);
        bar.set_message(format!("{} failed", summary.failures.len()));
        if bar.is_hidden() && summary.tally.runs.is_multiple_of(PROGRESS_EVERY) {
            eprintln!("{}", line(summary));
        }
    });
    bar.finish_and_clear();
    let dead = summary.dead_checks(choice);
    _ = print_summary(args, &summary, &dead)?;
    let class = summary.failures.values().next().map(|violation| violation.class);
    Ok(status(class.or((!dead.is_empty()).then_some(Class::Liveness))))
}

fn print_summary(args: &Args, summary: &SoakSummary, dead: &[Check]) -> Outcome {
    let mut files = Vec::new();
    for (&seed, violation) in summary.failures.iter().take(FAILURES_KEPT) {
        // Shrinking a long plan can take an hour, so report the failure first.
        if !args.has("no-shrink") {
            eprintln!("shrinking seed {seed} in up to 1,000 runs (see --no-shrink): {violation}");
        }
        let plan = args.plan(seed);
        match save_failure(&plan, &ordu_world::replay(&plan), args)? {
            Some(file) => files.push(file),
            None => eprintln!("seed {seed} failed, but passed when it was run again"),
        }
    }
    let mut text = format!("{:>7} {:>10}  the check applies when\n", "runs", "times");
    let mut counts = BTreeMap::new();
    for check in Check::all() {
        let applications = summary.coverage.of(check);
        text += &format!("{:>7} {:>10}  {check}\n", applications.runs, applications.times);
        counts.insert(check.to_string(), applications.times);
    }
    text += &format!("\n{}\n", line(summary));
    text.extend(dead.iter().map(|check| format!("this check has never applied: {check}\n")));
    text.extend(summary.failures.iter().map(|(seed, wrong)| format!("seed {seed}: {wrong}\n")));
    text.extend(files.iter().map(|file| replay_hint(file)));
    let json = json!({
        "seeds": summary.tally.runs,
        "failures": summary.failures,
        "files": files,
        "seeds_per_s": summary.seeds_per_second(),
        "sim_hours": summary.simulated_hours(),
        "checks": counts,
        "dead_checks": Vec::from_iter(dead.iter().map(Check::to_string)),
        "tally": summary.tally,
    });
    print(args, json, &text)
}

fn line(summary: &SoakSummary) -> String {
    format!(
        "{} runs, {} failed, {:.1} per second, {:.1} simulated hours, {} processes, {} conflicts",
        summary.tally.runs,
        summary.failures.len(),
        summary.seeds_per_second(),
        summary.simulated_hours(),
        summary.tally.processes,
        summary.tally.conflicts
    )
}

fn progress_bar(seeds: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = "{bar:30} {pos}/{len} seeds, {per_sec}, {eta} left, {msg}";
    let style = ProgressStyle::with_template(style).expect("the template is valid");
    ProgressBar::new(seeds).with_style(style)
}
