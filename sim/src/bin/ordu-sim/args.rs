//! The command-line arguments.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use lexopt::prelude::*;
use ordu_sim::explain::Subject;
use ordu_sim::plan::{ProfileChoice, Protocol};

pub(crate) const USAGE: &str = "\
ordu-sim soak [--seeds N] [--base-seed SEED] [--minutes M] [--jobs N] [--profile NAME]
              [--failures-max N] [--summary FILE] [--failures DIR] [--junit FILE]
              [--all-marks] [--no-shrink] [--json]
ordu-sim enumerate [--seed SEED] [--protocol NAME] [--pairs] [--jobs N] [--failures DIR]
                   [--no-shrink] [--json]
ordu-sim run [--seed SEED] [--profile NAME] [--failures DIR] [--trace FILE] [--no-shrink] [--json]
ordu-sim replay FILE [--trace FILE] [--keep DIR] [--json]
ordu-sim explain [FILE | --seed SEED] (--name NAME | --child ID)
ordu-sim shrink FILE [--json]
ordu-sim list [--json]
ordu-sim play [--seed SEED] [--nodes N] [--children N] [--mode eventual|minority|exclusive]
              [--listen ADDRESS]
ordu-sim open DUMP... [--supervisor NAME]... [--registry NAME]... [--listen ADDRESS]

soak     runs many seeds. Default of --base-seed: derived from the commit. --summary saves the
         progress in a file, and resumes from there. It stops early after --minutes, or after
         --failures-max failures (default: 20). With --all-marks it also fails if a mark, which is
         a state that some run should reach, was never reached.
enumerate
         injects each kind of fault into each message of some short protocols, and with --pairs
         each pair of faults. This covers cases that random runs miss. --protocol selects one.
run      runs one seed, and prints its verdict and the hash of its trace.
replay   runs a failure file, or the dump of a node, twice. --keep copies the file to DIR.
explain  prints the history of one name or child on each machine.
shrink   makes a failure file smaller, in place.
list     prints the profiles (besides `any`, the default, and `directed`, which runs all directed
         ones in turn), the network presets, the promises and the marks.
play     serves a web page on which you cause faults in a simulated cluster. Defaults: seed 1,
         5 nodes (at most 9), 40 children (at most 1000), a free port on loopback.
open     serves a web page that replays the flight dumps of one cluster. A dump contains only hashes
         of the names of supervisors and registries; --supervisor and --registry supply the names.

Exit codes: 0 if all promises held; 127 after a panic; 128 if an expected state was not reached;
129 if a forbidden state was reached; 130 if two runs of one seed differed; 131 if a limit was
exceeded; 2 if the command line is invalid.";

/// The default number of failures after which a soak stops. More would hardly help the analysis.
const FAILURES_MAX: usize = 20;

#[derive(Debug)]
pub(crate) struct Args {
    pub(crate) task: Task,
    pub(crate) seed: Option<u64>,
    pub(crate) seeds: u64,
    pub(crate) choice: ProfileChoice,
    pub(crate) jobs: usize,
    pub(crate) time_limit: Option<Duration>,
    pub(crate) failures_max: usize,
    pub(crate) summary: Option<PathBuf>,
    pub(crate) failures: PathBuf,
    pub(crate) junit: Option<PathBuf>,
    pub(crate) trace: Option<PathBuf>,
    pub(crate) keep: Option<PathBuf>,
    pub(crate) subject: Option<Subject>,
    pub(crate) all_marks: bool,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) pairs: bool,
    pub(crate) shrinks: bool,
    pub(crate) json: bool,
    pub(crate) page: PageArgs,
}

/// The options of `play` and `open`.
#[derive(Debug, Default)]
#[cfg_attr(not(feature = "console"), allow(dead_code, reason = "only the page reads them"))]
pub(crate) struct PageArgs {
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) nodes: Option<u16>,
    pub(crate) children: Option<u16>,
    pub(crate) mode: Option<String>,
    pub(crate) supervisors: Vec<String>,
    pub(crate) registries: Vec<String>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Task {
    Help,
    List,
    Soak,
    Enumerate,
    Run,
    Replay(PathBuf),
    Explain(Option<PathBuf>),
    Shrink(PathBuf),
    Play,
    Open(Vec<PathBuf>),
}

impl Args {
    pub(crate) fn parse(mut parser: lexopt::Parser) -> Result<Self, lexopt::Error> {
        let mut args = Self {
            task: Task::Help,
            seed: None,
            seeds: 100,
            choice: ProfileChoice::Any,
            jobs: std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
            time_limit: None,
            failures_max: FAILURES_MAX,
            summary: None,
            failures: PathBuf::from("target/ordu-sim"),
            junit: None,
            trace: None,
            keep: None,
            subject: None,
            all_marks: false,
            protocol: None,
            pairs: false,
            shrinks: true,
            json: false,
            page: PageArgs::default(),
        };
        let mut words = Vec::new();
        while let Some(argument) = parser.next()? {
            match argument {
                Value(word) => words.push(PathBuf::from(word)),
                Short('h') | Long("help") => return Ok(Self { task: Task::Help, ..args }),
                Long("seed" | "base-seed") => args.seed = Some(parser.value()?.parse()?),
                Long("seeds") => args.seeds = parser.value()?.parse()?,
                Long("profile") => args.choice = parser.value()?.parse()?,
                Long("jobs") => args.jobs = parser.value()?.parse::<NonZeroUsize>()?.get(),
                Long("minutes") => {
                    let minutes = parser.value()?.parse_with(minutes)?;
                    args.time_limit = Some(minutes);
                }
                Long("failures-max") => {
                    args.failures_max = parser.value()?.parse::<NonZeroUsize>()?.get();
                }
                Long("summary") => args.summary = Some(parser.value()?.into()),
                Long("failures") => args.failures = parser.value()?.into(),
                Long("junit") => args.junit = Some(parser.value()?.into()),
                Long("trace") => args.trace = Some(parser.value()?.into()),
                Long("keep") => args.keep = Some(parser.value()?.into()),
                Long("name") => args.subject = Some(Subject::Name(parser.value()?.string()?)),
                Long("child") => args.subject = Some(Subject::Child(parser.value()?.string()?)),
                Long("all-marks") => args.all_marks = true,
                Long("protocol") => args.protocol = Some(parser.value()?.parse()?),
                Long("pairs") => args.pairs = true,
                Long("no-shrink") => args.shrinks = false,
                Long("json") => args.json = true,
                Long("listen") => args.page.listen = Some(parser.value()?.parse()?),
                Long("nodes") => args.page.nodes = Some(parser.value()?.parse()?),
                Long("children") => args.page.children = Some(parser.value()?.parse()?),
                Long("mode") => args.page.mode = Some(parser.value()?.string()?),
                Long("supervisor") => args.page.supervisors.push(parser.value()?.string()?),
                Long("registry") => args.page.registries.push(parser.value()?.string()?),
                Short(_) | Long(_) => return Err(argument.unexpected()),
            }
        }
        args.task = task(words)?;
        Ok(args)
    }
}

fn task(words: Vec<PathBuf>) -> Result<Task, lexopt::Error> {
    let mut words = words.into_iter();
    let Some(command) = words.next() else { return Err("missing command".into()) };
    let file = words.next();
    if command.as_os_str() == "open" {
        let first = file.ok_or("open needs a file")?;
        return Ok(Task::Open([first].into_iter().chain(words).collect()));
    }
    if let Some(more) = words.next() {
        return Err(format!("unexpected argument {more:?}").into());
    }
    let command = command.to_string_lossy().into_owned();
    match (command.as_str(), file) {
        ("list", None) => Ok(Task::List),
        ("soak", None) => Ok(Task::Soak),
        ("enumerate", None) => Ok(Task::Enumerate),
        ("run", None) => Ok(Task::Run),
        ("play", None) => Ok(Task::Play),
        ("replay", Some(file)) => Ok(Task::Replay(file)),
        ("explain", file) => Ok(Task::Explain(file)),
        ("shrink", Some(file)) => Ok(Task::Shrink(file)),
        ("replay" | "shrink", None) => Err(format!("{command} needs a file").into()),
        ("list" | "soak" | "enumerate" | "run" | "play", Some(file)) => {
            Err(format!("{command} takes no file: unexpected argument {file:?}").into())
        }
        (command, _) => Err(format!("unknown command {command:?}").into()),
    }
}

/// Parses a number of minutes, which may be fractional.
fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())
}
