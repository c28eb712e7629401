//! Checks that the simulator or a test detects each mutant.
//!
//! One build contains all mutants. An environment variable switches one of them on.
//! Run it as `sim/mutants/run`; see `docs/contributing/tests.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs, iter, thread};

use clap::{arg, value_parser};
use ordu_tests::mutants::{Detector, Mutant, SWITCHED_ON, with_switches};
use ordu_tests::{cargo, root};
use serde_json::Value;

const ABOUT: &str = "\
Builds a copy of the repository with all mutants, and switches on each mutant of sim/mutants/bugs,
or only those named. Then soaks until a seed fails that passes without the mutant, or runs the tests
that must fail. Without names, also switches on each mutant of sim/mutants/checker: the mutant that
it hides must then stay undetected.

Exits with 1 if a mutant is not detected, or if a checker mutant hides nothing; with 2 on any other
error.";

/// Time limit of one soak or test run: a mutant may make a node loop forever.
const RUN_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// The arguments of `cargo test` that select all programs that detect mutants.
const PROGRAMS: &str = "--lib --test scenarios --test simulated -p ordu-core -p ordu-shards \
                        -p ordu -p ordu-store-postgres -p ordu-world -p ordu-tests";

/// Most mutants fail on the sample of seeds that the gate runs, so that is tried before all seeds.
const SEED_FACTORS: [&str; 2] = ["0.125", "1"];

/// Stands for the name of the failed test after [`RUN_TIMEOUT`].
const TIMED_OUT: &str = "time";

/// How the line of a failed test ends.
const FAILED: &str = " ... FAILED";

struct Options {
    names: Vec<String>,
    base: u64,
    jobs: usize,
    only_builds: bool,
}

/// A copy of the repository with all mutants, as built.
struct Workspace {
    /// The simulator and the test programs, by the name of their cargo target, each with the
    /// directory of its package.
    programs: BTreeMap<String, (PathBuf, PathBuf)>,
    /// The soak writes its failures here.
    failures: PathBuf,
    /// The runs of tests that are known to pass without a mutant.
    clean_runs: Mutex<BTreeSet<TestRun>>,
}

/// The tests of `suite` with `filter` in their names, on a share of their seeds.
#[derive(Clone, Eq, Ord, PartialEq, PartialOrd)]
struct TestRun {
    suite: &'static str,
    filter: String,
    seed_factor: &'static str,
}

/// The result for one mutant, as the columns of its row.
struct Finding {
    seeds: String,
    /// What has detected the mutant, if anything.
    failure: Option<String>,
    remarks: Vec<String>,
}

fn main() -> ExitCode {
    match run(&options()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::from(2)
        }
    }
}

fn options() -> Options {
    let command = clap::Command::new("mutants").bin_name("sim/mutants/run").about(ABOUT).args([
        arg!([NAME] ... "The mutants; default: all"),
        arg!(--build "Only build the copy"),
        arg!(--"base-seed" <SEED> "The first seed; default: 0").value_parser(value_parser!(u64)),
        arg!(--jobs <N> "Mutants at a time; default: 2").value_parser(value_parser!(usize)),
    ]);
    let mut given = command.get_matches();
    Options {
        names: given.remove_many("NAME").into_iter().flatten().collect(),
        base: given.remove_one("base-seed").unwrap_or(0),
        jobs: given.remove_one("jobs").unwrap_or(2),
        only_builds: given.get_flag("build"),
    }
}

/// Runs the command; returns whether every result is the expected one.
fn run(options: &Options) -> Result<bool, String> {
    let directory = root().join("sim/mutants");
    let read = |kind| Mutant::read_all(&directory.join(kind));
    let mutants = read("bugs")?;
    let checker_mutants = read("checker")?;
    let named = |name: &String| {
        let mutant = mutants.iter().find(|mutant| mutant.name == *name);
        mutant.ok_or_else(|| format!("no mutant {name:?} in {}", directory.display()))
    };
    let chosen: Vec<&Mutant> = if options.names.is_empty() {
        mutants.iter().collect()
    } else {
        options.names.iter().map(named).collect::<Result<_, _>>()?
    };
    let workspace = Workspace::build(&[mutants.as_slice(), &checker_mutants].concat())?;
    if options.only_builds {
        return Ok(true);
    }

    let names = mutants.iter().chain(&checker_mutants).map(|mutant| mutant.name.len());
    let width = names.max().unwrap_or(0) + 24;
    print_line(&format!("{:width$} {:>11} {:10} {:>7}", "mutant", "seeds", "failure", "seconds"))?;
    let check = |mutant: &Mutant, checker_mutant: Option<&Mutant>| {
        let began = Instant::now();
        let clean = checker_mutant.map(|checker_mutant| checker_mutant.name.as_str());
        let Finding { seeds, failure, mut remarks } = workspace.detect(options, mutant, clean)?;
        // A hidden mutant must go undetected: this proves that a weak checker would be noticed.
        let is_expected = failure.is_some() == clean.is_none();
        remarks.extend((!is_expected).then(|| "WRONG".to_owned()));
        let name = clean.map_or(mutant.name.clone(), |it| format!("{} under {it}", mutant.name));
        let failure = failure.as_deref().unwrap_or("nothing");
        let seconds = began.elapsed().as_secs();
        let remarks = remarks.join(", ");
        print_line(&format!("{name:width$} {seeds:>11} {failure:10} {seconds:>7}  {remarks}"))?;
        Ok(is_expected)
    };
    let mut all_expected = check_all(chosen, options.jobs, |mutant| check(mutant, None))?;
    for checker_mutant in checker_mutants.iter().filter(|_| options.names.is_empty()) {
        let hidden = checker_mutant.hides.as_ref().expect("a checker mutant hides a mutant");
        all_expected &= check(named(hidden)?, Some(checker_mutant))?;
    }
    Ok(all_expected)
}

/// Runs `check` for all `items` on `jobs` threads. Returns whether all results are true.
fn check_all<T: Send>(
    items: Vec<T>,
    jobs: usize,
    check: impl Fn(T) -> Result<bool, String> + Sync,
) -> Result<bool, String> {
    let items = Mutex::new(items.into_iter());
    let next = || items.lock().expect("no thread panics with the lock").next();
    let work = || iter::from_fn(next).try_fold(true, |all, item| Ok(check(item)? && all));
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_fold(true, |all, thread| {
            let passed: Result<bool, String> = thread.join().expect("no check panics");
            Ok(passed? && all)
        })
    })
}

impl Workspace {
    /// Builds the simulator and the tests with `mutants`, all switched off.
    fn build(mutants: &[Mutant]) -> Result<Self, String> {
        let target = env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from);
        let ours = root().join(target).join("mutants");
        let tree = ours.join("tree");
        let files = with_switches(&root(), mutants)?;
        copy_files(Path::new(""), &tree, &files)?;
        let programs = build_programs(&tree, &ours.join("build"))?;
        Ok(Self { programs, failures: ours.join("found"), clean_runs: Mutex::default() })
    }

    /// Returns the command that runs `program` with some mutants.
    fn command(&self, program: &str, switched_on: &str) -> Result<Command, String> {
        let (executable, directory) =
            self.programs.get(program).ok_or_else(|| format!("cargo has not built {program}"))?;
        let mut command = Command::new(executable);
        command.current_dir(directory).env(SWITCHED_ON, switched_on);
        // Nobody reads these failures, and a case that one mutant has saved must not help the next.
        command.env("RUST_BACKTRACE", "0").env("PROPTEST_MAX_SHRINK_ITERS", "0");
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        Ok(command)
    }

    /// Tests whether `mutant` is detected, with the checker mutant `clean` also switched on.
    fn detect(
        &self,
        options: &Options,
        mutant: &Mutant,
        clean: Option<&str>,
    ) -> Result<Finding, String> {
        let clean = clean.unwrap_or_default();
        let switched_on = format!("{},{clean}", mutant.name);
        let (promises, profile, seeds) = match &mutant.detector {
            Detector::Simulator { promises, profile, seeds } => (promises, profile, *seeds),
            Detector::Tests(suite, name) => {
                let test = self.detecting_test(&switched_on, suite.target, name)?;
                let failure = test.as_ref().map(|_| "a test".to_owned());
                let remark = test.unwrap_or(format!("passes every test of {name}"));
                return Ok(Finding { seeds: String::new(), failure, remarks: vec![remark] });
            }
        };
        let mut next = options.base;
        let end = options.base.saturating_add(seeds);
        let mut remarks = vec![format!("undetected after {seeds} seeds")];
        while next < end
            && let Some((seed, promise)) = self.soak(&switched_on, profile, next, end - next)?
        {
            if self.soak(clean, profile, seed, 1)?.is_none() {
                let seeds = format!("{} of {seeds}", seed - options.base + 1);
                let is_other = !promises.contains(&promise);
                let remarks =
                    Vec::from_iter(is_other.then(|| format!("not {}", promises.join(" "))));
                return Ok(Finding { seeds, failure: Some(promise), remarks });
            }
            remarks.resize(2, "some seeds also fail without it".to_owned());
            next = seed + 1;
        }
        Ok(Finding { seeds: format!("> {seeds}"), failure: None, remarks })
    }

    /// Returns a test of `suite` with `filter` in its name that fails only with the mutants.
    fn detecting_test(
        &self,
        switched_on: &str,
        suite: &'static str,
        filter: &str,
    ) -> Result<Option<String>, String> {
        for seed_factor in SEED_FACTORS {
            let mut run = TestRun { suite, filter: filter.to_owned(), seed_factor };
            if let Some(test) = self.failing_test(switched_on, &run)? {
                if test != TIMED_OUT {
                    run.filter.clone_from(&test);
                }
                self.check_without_mutants(run)?;
                return Ok(Some(test));
            }
        }
        Ok(None)
    }

    /// Repeats `run` with all mutants switched off, because a test that fails anyway detects
    /// nothing.
    fn check_without_mutants(&self, run: TestRun) -> Result<(), String> {
        let clean_runs = || self.clean_runs.lock().expect("no thread panics with the lock");
        if clean_runs().contains(&run) {
            return Ok(());
        }
        if let Some(failure) = self.failing_test("", &run)? {
            return Err(format!("{} fails without any mutant: {failure}", run.suite));
        }
        clean_runs().insert(run);
        Ok(())
    }

    /// Returns a test of `run` that fails.
    fn failing_test(&self, switched_on: &str, run: &TestRun) -> Result<Option<String>, String> {
        let TestRun { suite, filter: name, seed_factor } = run;
        let mut command = self.command(suite, switched_on)?;
        command.env("ORDU_SEED_FACTOR", seed_factor);
        // `pretty` prints one line for each test.
        command.args(["--format", "pretty", name]);
        let Some((text, errors)) = run_with_timeout(&mut command)? else {
            return Ok(Some(TIMED_OUT.to_owned()));
        };
        let ends = |end: &str| {
            let tests = text.lines().filter_map(|line| line.strip_prefix("test "));
            // A remark such as "- should panic" can follow the name.
            tests
                .filter_map(|test| test.strip_suffix(end)?.split(' ').next())
                .next()
                .map(str::to_owned)
        };
        match (ends(FAILED), ends(" ... ok")) {
            (Some(failed), _) => Ok(Some(failed)),
            (None, Some(_)) => Ok(None),
            (None, None) => Err(format!("no test of {suite:?} matches {name:?}:\n{errors}")),
        }
    }

    /// Soaks until a seed fails; returns it, and the promise that it violated.
    fn soak(
        &self,
        switched_on: &str,
        profile: &str,
        base: u64,
        seeds: u64,
    ) -> Result<Option<(u64, String)>, String> {
        let mut command = self.command("ordu-world", switched_on)?;
        command.args(["soak", "--failures-max", "1", "--no-shrink", "--json"]);
        command.args(["--profile", profile, "--jobs", "1"]);
        command.args(["--base-seed", &base.to_string(), "--seeds", &seeds.to_string()]);
        command.arg("--failures").arg(&self.failures);
        let Some((text, errors)) = run_with_timeout(&mut command)? else {
            return Ok(Some((base, TIMED_OUT.to_owned())));
        };
        let Ok(summary) = serde_json::from_str::<Value>(&text) else {
            // A mutant that crashes the whole simulator counts as detected.
            return match text.is_empty() && errors.contains("overflow") {
                true => Ok(Some((base, "process".to_owned()))),
                false => Err(format!("unexpected output of the soak: {text:?}, {errors:?}")),
            };
        };
        let failures = summary["failures"].as_object().ok_or("the soak lists no failures")?;
        let Some((seed, violation)) = failures.iter().next() else { return Ok(None) };
        let seed = seed.parse().map_err(|_| format!("invalid seed {seed:?}"))?;
        Ok(Some((seed, violation["promise"].as_str().unwrap_or("?").to_owned())))
    }
}

/// Builds [`PROGRAMS`] in `tree`. Returns the entries for [`Workspace::programs`].
fn build_programs(
    tree: &Path,
    target: &Path,
) -> Result<BTreeMap<String, (PathBuf, PathBuf)>, String> {
    let output = cargo()
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", target)
        .args(["test", "--no-run", "--locked", "--quiet", "--config", ".cargo/optimized.toml"])
        .args(["--message-format", "json-render-diagnostics"])
        .args(PROGRAMS.split(' '))
        .output()
        .map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!("cannot build:\n{}", String::from_utf8_lossy(&output.stderr)));
    }
    let built = String::from_utf8_lossy(&output.stdout);
    let built = built.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let program = |artifact: Value| {
        let package = Path::new(artifact["manifest_path"].as_str()?).parent()?;
        let executable = PathBuf::from(artifact["executable"].as_str()?);
        let name = artifact["target"]["name"].as_str()?;
        Some((name.to_owned(), (executable, package.to_owned())))
    };
    Ok(built.filter_map(program).collect())
}

/// Copies `directory` of the repository below `tree`, with the text of the files in `mutated`.
/// Writes only files that differ, so that cargo rebuilds as little as possible.
fn copy_files(
    directory: &Path,
    tree: &Path,
    mutated: &BTreeMap<PathBuf, String>,
) -> Result<(), String> {
    let from = root().join(directory);
    let about = |error: io::Error| format!("cannot copy {}: {error}", from.display());
    fs::create_dir_all(tree.join(directory)).map_err(about)?;
    // Cargo would build the tests that an earlier copy has left.
    for entry in fs::read_dir(tree.join(directory)).map_err(about)? {
        let entry = entry.map_err(about)?;
        if !from.join(entry.file_name()).exists() {
            let path = entry.path();
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).map_err(about)?;
        }
    }
    for entry in fs::read_dir(&from).map_err(about)? {
        let entry = entry.map_err(about)?;
        let name = entry.file_name();
        let path = directory.join(entry.file_name());
        if entry.path().is_dir() {
            if name != "target" && name != ".git" && name != "corpus" {
                copy_files(&path, tree, mutated)?;
            }
            continue;
        }
        let text = match mutated.get(&path) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(entry.path()).map_err(about)?,
        };
        let to = tree.join(path);
        if fs::read(&to).ok().as_ref() != Some(&text) {
            fs::write(&to, text).map_err(about)?;
        }
    }
    Ok(())
}

/// Runs `command` until it ends, or prints a line that ends with [`FAILED`]. Returns its stdout and
/// stderr, or `None` after a timeout.
fn run_with_timeout(command: &mut Command) -> Result<Option<(String, String)>, String> {
    let about = |error: io::Error| format!("cannot run the command: {error}");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(about)?;
    let (out, err) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
    let out = thread::spawn(|| read_until_failure(out));
    let err = thread::spawn(|| read_until_failure(err));
    let began = Instant::now();
    while !out.is_finished() && began.elapsed() < RUN_TIMEOUT {
        thread::sleep(Duration::from_millis(10));
    }
    let is_late = !out.is_finished();
    child.kill().and_then(|()| child.wait()).map_err(about)?;
    let [out, err] = [out, err].map(|reader| reader.join().expect("a reader does not panic"));
    Ok((!is_late).then_some((out, err)))
}

fn read_until_failure(pipe: impl io::Read) -> String {
    let mut text = String::new();
    // After a read error the output so far is still useful.
    for line in BufReader::new(pipe).lines().map_while(Result::ok) {
        text.extend([&line, "\n"]);
        if line.ends_with(FAILED) {
            break;
        }
    }
    text
}

fn print_line(line: &str) -> Result<(), String> {
    writeln!(io::stdout().lock(), "{}", line.trim_end())
        .map_err(|error| format!("cannot print: {error}"))
}
