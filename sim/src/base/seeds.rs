//! The seeds of a test, and the command that replays one of them.

use std::fmt::Display;
use std::num::NonZeroU64;
use std::ops::Range;
use std::str::FromStr;

/// The environment variable that selects a single seed for every test. In the command that a
/// report prints, a slash and the way to the shrunk schedule follow the seed. A replay prints your
/// `tracing` events down to `DEBUG` and Ordu's warnings, unless `RUST_LOG` selects others. If the
/// test passes, cargo shows them only with `-- --nocapture`.
pub const SEED_VARIABLE: &str = "ORDU_SEED";

/// The environment variable for the first seed of a test; 0 by default. Each soak run sets a
/// different value.
pub const SEED_BASE_VARIABLE: &str = "ORDU_SEED_BASE";

/// The environment variable that multiplies the number of seeds of a test. The factor can be a
/// fraction, such as `0.2`.
pub const SEED_FACTOR_VARIABLE: &str = "ORDU_SEED_FACTOR";

/// The environment variable that replaces the number of seeds of every test.
const SEED_COUNT_VARIABLE: &str = "ORDU_SEED_COUNT";

/// The environment variable with the command that runs the simulations, which a report then names.
const COMMAND_VARIABLE: &str = "ORDU_SIM_COMMAND";

/// Returns the seeds that a test runs. `ORDU_SEED` selects a single seed. Otherwise there are
/// `ORDU_SEED_COUNT` seeds from `ORDU_SEED_BASE` on. Their number defaults to `count` times
/// `ORDU_SEED_FACTOR`, rounded up.
///
/// # Panics
///
/// Panics if a variable is not a number, or if no seed would run.
pub fn seeds(count: u64) -> Range<u64> {
    if let Some((seed, _)) = selected_seed() {
        return seed..seed + 1;
    }
    let base = number_in(SEED_BASE_VARIABLE).unwrap_or(0);
    let factor: f64 = number_in(SEED_FACTOR_VARIABLE).unwrap_or(1.0);
    assert!(0.0 < factor, "{SEED_FACTOR_VARIABLE} is {factor}, so no seed would run");
    let given = number_in::<NonZeroU64>(SEED_COUNT_VARIABLE);
    base..base + given.map_or((count as f64 * factor).ceil() as u64, NonZeroU64::get)
}

/// Returns the seed that `ORDU_SEED` selects, and the text after its slash.
pub(crate) fn selected_seed() -> Option<(u64, Option<String>)> {
    let text = std::env::var(SEED_VARIABLE).ok()?;
    let (seed, rest) = text.split_once('/').map_or((&*text, None), |(a, b)| (a, Some(b)));
    Some((parse(SEED_VARIABLE, seed), rest.map(str::to_owned)))
}

fn number_in<T: FromStr>(variable: &str) -> Option<T> {
    Some(parse(variable, &std::env::var(variable).ok()?))
}

fn parse<T: FromStr>(variable: &str, number: &str) -> T {
    number.parse().unwrap_or_else(|_| panic!("{variable} is {number:?}, not a valid number"))
}

/// Returns the command that repeats the current test with `seed` alone.
pub fn replay_command(seed: impl Display) -> String {
    let package = std::env::var("CARGO_PKG_NAME").map(|name| format!(" -p {name}"));
    let thread = std::thread::current();
    let test = thread.name().filter(|&name| name != "main").unwrap_or_default();
    let package = package.unwrap_or_default();
    let command = std::env::var(COMMAND_VARIABLE).unwrap_or_else(|_| "cargo test".to_owned());
    format!("{SEED_VARIABLE}={seed} {command}{package} {test}")
}
