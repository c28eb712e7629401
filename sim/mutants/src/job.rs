//! Runs one test or one seed in a process of its own, with some bugs switched on.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};

use crate::programs::Program;
use crate::tree::json_lines;

/// Runs a command within limits, and prints its processor time. The arguments are processor
/// seconds, seconds, the file for the output, and the command. The memory limit is 5 GiB.
///
/// With `--foreground`, a timeout spares the script that stops the PostgreSQL server of a test.
const LIMITED: &str = r#"
    ulimit -c 0 -t "$1" -d $((5 << 20))
    timeout --foreground --signal=KILL "$2" "${@:4}" &>"$3"
    status=$?
    times
    exit $status
"#;

/// The exit code of [`LIMITED`] after either time limit.
const KILLED: i32 = 128 + 9;

/// How much of the output is searched for the reason of a failure.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// A test, or a run of the world simulator.
#[derive(Clone, Debug)]
pub(crate) struct Job<'a> {
    /// Names the job in the journal and in the report.
    pub(crate) name: String,
    pub(crate) program: &'a Program,
    arguments: Vec<String>,
    /// Replaces the share of its seeds that a test runs in the gate.
    pub(crate) seed_factor: Option<&'static str>,
    /// Replaces the first seed of a test.
    seed_base: Option<u64>,
}

/// When a job counts as hanging.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) processor_seconds: f64,
    pub(crate) wall_seconds: f64,
}

/// What one run of a job has shown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    pub(crate) processor_seconds: f64,
    pub(crate) wall_seconds: f64,
    /// The bugs, on or off, whose code ran.
    pub(crate) reached: Vec<usize>,
    /// The bugs that made a difference, or would have if they were on, by when they first did.
    pub(crate) acted: Vec<usize>,
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) enum Verdict {
    #[default]
    Passed,
    /// The job has failed, with this violated promise or this place of a panic.
    Failed(String),
    TimedOut,
}

impl<'a> Job<'a> {
    pub(crate) fn test(program: &'a Program, test: &str) -> Self {
        let arguments = vec!["--exact".to_owned(), test.to_owned()];
        Self {
            name: format!("{} {test}", program.name),
            program,
            arguments,
            seed_factor: None,
            seed_base: None,
        }
    }

    /// Returns a job for a command of the world simulator, such as `run --seed 3`.
    pub(crate) fn world(program: &'a Program, command: &str, scratch: &Path) -> Self {
        let words = command.split(' ').chain(["--no-shrink", "--json", "--failures"]);
        let mut arguments = Vec::from_iter(words.map(String::from));
        arguments.push(scratch.join("failures").to_string_lossy().into_owned());
        Self {
            name: format!("{} {command}", program.name),
            program,
            arguments,
            seed_factor: None,
            seed_base: None,
        }
    }

    /// Returns this test with the seeds from `base` on.
    pub(crate) fn with_seeds_from(&self, base: u64) -> Self {
        Self {
            name: format!("{} from seed {base}", self.name),
            seed_base: Some(base),
            ..self.clone()
        }
    }

    /// Runs the job with `bugs` on. Keeps its files in the folder `scratch` meanwhile.
    pub(crate) fn run(&self, bugs: &[usize], limits: Limits, scratch: &Path) -> Result<Outcome> {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        let log = scratch.join(format!("{}-{run}.log", std::process::id()));
        let output = log.with_extension("out");
        File::create(&log)?;

        let mut command = self.command(bugs, limits, &output);
        let began = Instant::now();
        let shell = command.env("ORDU_MUTANTS_LOG", &log).output().context("cannot run bash")?;
        let wall_seconds = began.elapsed().as_secs_f64();
        let verdict = match shell.status.code().context("the run was interrupted")? {
            0 => Verdict::Passed,
            KILLED => Verdict::TimedOut,
            code => Verdict::Failed(reason(&output)?.unwrap_or(format!("exit code {code}"))),
        };
        let processor_seconds = children_seconds(&String::from_utf8_lossy(&shell.stdout))
            .context("bash has not printed the processor time")?;
        let lines = fs::read_to_string(&log)?;
        fs::remove_file(&log).and(fs::remove_file(&output))?;
        let reached = logged(&lines, "reached ");
        Ok(Outcome {
            verdict,
            processor_seconds,
            wall_seconds,
            reached,
            acted: logged(&lines, "acted "),
        })
    }

    fn command(&self, bugs: &[usize], limits: Limits, output: &Path) -> Command {
        let seconds = [limits.processor_seconds, limits.wall_seconds];
        let mut command = Command::new("bash");
        command.args(["-c", LIMITED, "bash"]).args(seconds.map(|limit| limit.ceil().to_string()));
        command.arg(output).arg(&self.program.executable).args(&self.arguments);
        command.current_dir(&self.program.folder).stdin(Stdio::null());
        command.env("ORDU_MUTANTS", Vec::from_iter(bugs.iter().map(usize::to_string)).join(","));
        command.envs(self.seed_factor.map(|factor| ("ORDU_SEED_FACTOR", factor)));
        command.envs(self.seed_base.map(|base| ("ORDU_SEED_BASE", base.to_string())));
        command.env("CARGO_MANIFEST_DIR", &self.program.folder);
        // A test that runs cargo would build the copy again, with other settings, so make it fail.
        command.env("CARGO", "false");
        // Nobody reads these failures, and a case that one bug has saved must not kill the next.
        command.env("RUST_BACKTRACE", "0").env("PROPTEST_MAX_SHRINK_ITERS", "0");
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        command
    }

    /// Returns the limits for runs with bugs, given a run without any.
    pub(crate) fn limits_after(&self, baseline: &Outcome) -> Limits {
        let mut seconds = baseline.processor_seconds;
        if !self.program.is_deterministic() {
            // The limit also applies to a server that the test starts, whose time is not measured.
            seconds = seconds.max(baseline.wall_seconds);
        }
        let processor_seconds = 3.0 + 4.0 * seconds;
        // A busy machine must not make a job look as if it hangs.
        Limits { processor_seconds, wall_seconds: 20.0 + 4.0 * processor_seconds }
    }
}

impl Limits {
    /// The limits for a run without bugs.
    pub(crate) const GENEROUS: Self = Self { processor_seconds: 900.0, wall_seconds: 1800.0 };
}

impl Verdict {
    /// Returns why the job has failed, or `None` if it has passed.
    pub(crate) fn failure(&self) -> Option<&str> {
        match self {
            Self::Passed => None,
            Self::Failed(reason) => Some(reason),
            Self::TimedOut => Some("timed out"),
        }
    }
}

/// Returns the promise that the world simulator names in `output`, or the place of the first panic.
fn reason(output: &Path) -> Result<Option<String>> {
    let mut bytes = Vec::new();
    File::open(output)?.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let reports = json_lines(&text);
    let promise = reports.iter().find_map(|report| report["violation"]["promise"].as_str());
    let panic = text.lines().find_map(|line| Some(&line[line.find("panicked at ")?..]));
    Ok(promise.or(panic).map(|reason| reason.trim_end_matches(':').to_owned()))
}

/// Adds up the last line of bash's `times`, which looks like `0m1.250s 0m0.030s`.
fn children_seconds(times: &str) -> Option<f64> {
    let seconds = |time: &str| {
        let time = time.replace(',', ".");
        let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
        Some(60.0 * minutes.parse::<f64>().ok()? + seconds.parse::<f64>().ok()?)
    };
    times.lines().last()?.split(' ').map(seconds).sum()
}

/// Returns the numbers after `prefix` in the log of the switch. Each process of a test logs anew.
fn logged(log: &str, prefix: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    for number in log.lines().filter_map(|line| line.strip_prefix(prefix)?.parse().ok()) {
        if !numbers.contains(&number) {
            numbers.push(number);
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, wall_seconds: f64) -> Outcome {
        let folder = std::env::temp_dir();
        let program = Program { name: "sh".into(), executable: "sh".into(), folder };
        let arguments = vec!["-c".to_owned(), script.to_owned()];
        let job = Job {
            name: String::new(),
            program: &program,
            arguments,
            seed_factor: None,
            seed_base: None,
        };
        job.run(&[7], Limits { processor_seconds: 1.0, wall_seconds }, &program.folder).unwrap()
    }

    #[test]
    fn outcome_has_the_log_and_the_violated_promise() {
        let script = r#"printf "reached 3\nacted $ORDU_MUTANTS\nacted 7\n" >>"$ORDU_MUTANTS_LOG"
            echo '{"violation": {"promise": "S12"}}'; exit 128"#;
        let outcome = run(script, 600.0);
        assert_eq!(outcome.verdict, Verdict::Failed("S12".to_owned()));
        assert_eq!(outcome.reached, [3]);
        assert_eq!(outcome.acted, [7]);
    }

    #[test]
    fn loops_and_deadlocks_time_out() {
        let looping = run("while :; do :; done", 600.0);
        assert_eq!(looping.verdict, Verdict::TimedOut);
        assert!(0.5 < looping.processor_seconds, "{looping:?}");
        assert_eq!(run("exec sleep 600", 1.0).verdict, Verdict::TimedOut);
    }
}
