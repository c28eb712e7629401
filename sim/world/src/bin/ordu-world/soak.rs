//! `ordu-world soak` and `enumerate`: the commands that run many plans.

use std::fs;
use std::io::IsTerminal;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use indicatif::{ProgressBar, ProgressStyle};
use ordu_sim::Class;
use ordu_world::plan::Protocol;
use ordu_world::soak::{SoakOptions, SoakSummary, run_all, soak as soak_all};
use ordu_world::{Mark, run};
use quick_xml::escape::escape;
use serde_json::json;

use crate::args::Args;
use crate::commit::{base_seed, commit};
use crate::output::{CommandError, Outcome, print, status};
use crate::run::{replay_hint, save_failure};

/// How many failures `soak` shrinks and saves.
const FAILURES_KEPT: usize = 5;
/// How many failures `enumerate` shrinks and saves per protocol.
const FAILURES_PER_PROTOCOL: usize = 2;
/// Save the summary after this many runs. Without a terminal, also print a progress line.
const SAVE_EVERY: u64 = 200;

/// Runs many seeds, writes files for the first failures, and prints the totals.
pub(crate) fn soak(args: &Args) -> Outcome {
    let commit = commit();
    let seeds = args.value("seeds");
    let saved = args.path("summary");
    let base = args.get("base-seed").unwrap_or_else(|| base_seed(&commit));
    let orders = SoakOptions {
        seeds: base..base.saturating_add(seeds),
        choice: args.value("profile"),
        jobs: args.jobs(),
        time_limit: args.get("minutes"),
        failures_max: args.value::<std::num::NonZeroUsize>("failures-max").get(),
    };
    let before = saved.as_deref().filter(|path| path.exists()).map(read).transpose()?;
    eprintln!("running {seeds} seeds from {base}, commit {commit}");
    let bar = progress_bar(seeds);
    let heard = AtomicU64::new(0);
    let summary = soak_all(&orders, before, |summary| {
        let done = summary.next_seed.saturating_sub(base);
        bar.set_position(done);
        bar.set_message(format!("{} failed", summary.failures.len()));
        if (heard.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(SAVE_EVERY) {
            if bar.is_hidden() {
                eprintln!("{}", line(summary));
            }
            if let Some(Err(err)) = saved.as_ref().map(|path| save(path, summary)) {
                eprintln!("{err}");
            }
        }
    });
    bar.finish_and_clear();
    if let Some(path) = &saved {
        save(path, &summary)?;
    }
    if let Some(path) = &args.path("junit") {
        fs::write(path, junit(&summary)).map_err(CommandError::file_error(path))?;
    }
    print_summary(args, &summary)?;
    // A coverage mark that no run reached means that a promise went untested, so the soak fails.
    let missed = args.has("all-marks") && summary.marks.missed().next().is_some();
    Ok(status(first_class(&summary).or(missed.then_some(Class::Liveness))))
}

fn print_summary(args: &Args, summary: &SoakSummary) -> Outcome {
    let mut files = Vec::new();
    for (&seed, violation) in summary.failures.iter().take(FAILURES_KEPT) {
        // Shrinking can take hours, so report the failure first.
        if !args.has("no-shrink") {
            eprintln!("shrinking seed {seed} in up to 1,000 runs (see --no-shrink): {violation}");
        }
        let plan = args.plan(seed);
        match save_failure(&plan, &ordu_world::replay(&plan), args)? {
            Some(file) => files.push(file),
            None => eprintln!("seed {seed} failed, but passed when it was run again"),
        }
    }
    let mut text = line(summary) + "\n";
    for mark in Mark::ALL {
        text += &format!("  {:20} reached by {} runs\n", mark.name(), summary.marks.count(mark));
    }
    text.extend(summary.failures.iter().map(|(seed, wrong)| format!("seed {seed}: {wrong}\n")));
    text.extend(files.iter().map(|file| replay_hint(file)));
    let json = json!({
        "seeds": summary.tally.runs,
        "failures": summary.failures,
        "files": files,
        "seeds_per_s": summary.seeds_per_second(),
        "sim_hours": summary.simulated_hours(),
        "marks": summary.marks,
        "marks_missed": Vec::from_iter(summary.marks.missed().map(Mark::name)),
        "tally": summary.tally,
    });
    print(args, json, &text)
}

/// Runs each protocol with each single fault at each message; `--pairs` adds every pair of faults.
pub(crate) fn enumerate(args: &Args) -> Outcome {
    let mut class = None;
    for protocol in args.get("protocol").map_or(Protocol::ALL.to_vec(), |one| vec![one]) {
        let plans = protocol.plans(args.get("seed").unwrap_or(0), args.has("pairs"));
        let summary = run_all(&plans, args.jobs());
        let runs = summary.tally.runs;
        let failures = summary.failures.len();
        let rate = summary.seeds_per_second();
        let mut files = Vec::new();
        let mut text =
            format!("{protocol:10} {runs} runs, {failures} failed, {rate:.1} per second\n");
        for (&place, violation) in summary.failures.iter().take(FAILURES_PER_PROTOCOL) {
            let plan = &plans[place as usize];
            files.extend(save_failure(plan, &run(plan), args)?);
            text += &format!("  {:?}: {violation}\n", plan.tampers);
        }
        text.extend(files.iter().map(|file| format!("  {}", replay_hint(file))));
        let json = json!({
            "protocol": protocol.to_string(),
            "runs": runs,
            "failures": failures,
            "runs_per_s": rate,
            "files": files,
        });
        print(args, json, &text)?;
        class = first_class(&summary).or(class);
    }
    Ok(status(class))
}

fn first_class(summary: &SoakSummary) -> Option<Class> {
    summary.failures.values().next().map(|violation| violation.class)
}

/// Returns JUnit XML with one test case for each failed seed, and one for all seeds that passed.
fn junit(summary: &SoakSummary) -> String {
    let failed = summary.failures.len() as u64;
    let seconds = summary.wall_ms as f64 / 1_000.0;
    let tests = failed + 1;
    let passed = summary.tally.runs.saturating_sub(failed);
    let mut xml = format!(
        r#"<testsuite name="ordu-world soak" tests="{tests}" failures="{failed}" time="{seconds:.3}">
  <testcase classname="ordu-world" name="{passed} seeds that passed"/>
"#
    );
    for (seed, violation) in &summary.failures {
        let class = violation.class;
        let promise = escape(&violation.promise);
        let text = escape(violation.to_string());
        xml += &format!(
            r#"  <testcase classname="ordu-world" name="seed {seed}">
    <failure type="{class}" message="{promise}">{text}</failure>
  </testcase>
"#
        );
    }
    xml + "</testsuite>\n"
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

fn read(path: &Path) -> Result<SoakSummary, CommandError> {
    let text = fs::read_to_string(path).map_err(CommandError::file_error(path))?;
    serde_json::from_str(&text)
        .map_err(|source| CommandError::Summary { path: path.to_owned(), source })
}

fn save(path: &Path, summary: &SoakSummary) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(summary).expect("a summary can be serialized");
    fs::write(path, text + "\n").map_err(CommandError::file_error(path))
}
