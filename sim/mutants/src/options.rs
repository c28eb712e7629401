//! The command line.

use std::num::NonZeroUsize;
use std::str::FromStr;
use std::thread;

use anyhow::{Context, Result, bail, ensure};

/// The most bugs that one run may draw. The numbers above it belong to the hand-written ones.
pub(crate) const DRAWN_MAX: usize = 1000;

pub(crate) const HELP: &str = "\
Plants bugs in a copy of the repository, builds it once, and reports which test kills each bug.
An interrupted run resumes, unless the code has changed.

Usage: sim/mutants/run OPTION...

Which bugs:
  --seed S             the seed of the draw (default: 0)
  --core N             draws N bugs in the core
  --shards N           draws N bugs in the shard machine
  --site FILE:LINE     plants all bugs that are possible on this line; repeatable
  --written            plants the hand-written bugs
  --only N,M           tests only these numbers of an earlier run with the same options above

Which tests, for all but the hand-written bugs:
  --layer random|gate  the last layer to run (default: gate)
  --random-seconds N   the processor time of the layer `random`; 0 skips it (default: 300)
  --program NAME       limits the layer `gate` to this test program, such as ordu_core; repeatable
  --test TEXT          limits the layer `gate` to the tests with TEXT in their names

How:
  --jobs N             how many tests run at a time (default: the number of cores)
  --unoptimized        builds without .cargo/optimized.toml, which suits unit tests
  --stop-after STEP    `draw` only lists the bugs, and `build` also builds them

Exits with 1 if a hand-written bug survives, and with 2 after an error.";

/// The steps of a run, in their order.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Step {
    Draw,
    Build,
    #[default]
    Test,
}

/// The options that [`HELP`] describes.
#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    pub(crate) core: usize,
    pub(crate) shards: usize,
    pub(crate) sites: Vec<String>,
    pub(crate) has_written: bool,
    pub(crate) only: Vec<usize>,
    pub(crate) skips_gate: bool,
    pub(crate) random_seconds: u32,
    pub(crate) programs: Vec<String>,
    pub(crate) test_filter: String,
    pub(crate) jobs: usize,
    pub(crate) is_unoptimized: bool,
    pub(crate) last_step: Step,
}

impl Options {
    pub(crate) fn parse(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let jobs = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let mut options = Self { random_seconds: 300, jobs, ..Self::default() };
        while let Some(name) = words.next() {
            match name.as_str() {
                "--written" => options.has_written = true,
                "--unoptimized" => options.is_unoptimized = true,
                _ => options.set(&name, &words.next().unwrap_or_default())?,
            }
        }
        let drawn = options.core + options.shards;
        ensure!(drawn <= DRAWN_MAX, "one run can draw at most {DRAWN_MAX} bugs");
        ensure!(
            0 < drawn || options.has_written || !options.sites.is_empty(),
            "there is no bug to plant; give --core, --shards, --site or --written, or see --help"
        );
        ensure!(
            !options.skips_gate || 0 < options.random_seconds,
            "there is no test to run, because --random-seconds 0 skips the only layer"
        );
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        match (name, value) {
            ("--seed", _) => self.seed = number(name, value)?,
            ("--core", _) => self.core = number(name, value)?,
            ("--shards", _) => self.shards = number(name, value)?,
            ("--site", _) => self.sites.push(value.to_owned()),
            ("--only", _) => {
                for word in value.split(',') {
                    self.only.push(number(name, word)?);
                }
            }
            ("--layer", "random") => self.skips_gate = true,
            ("--layer", "gate") => self.skips_gate = false,
            ("--random-seconds", _) => self.random_seconds = number(name, value)?,
            ("--program", _) => self.programs.push(value.to_owned()),
            ("--test", _) => self.test_filter = value.to_owned(),
            ("--jobs", _) => self.jobs = number::<NonZeroUsize>(name, value)?.get(),
            ("--stop-after", "draw") => self.last_step = Step::Draw,
            ("--stop-after", "build") => self.last_step = Step::Build,
            _ => bail!("cannot understand `{name} {value}`; see --help"),
        }
        Ok(())
    }
}

fn number<T: FromStr>(name: &str, value: &str) -> Result<T> {
    value.parse().ok().with_context(|| format!("{name} needs a number, but has `{value}`"))
}
