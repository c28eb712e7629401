//! Runs one recipe of the manual: `cargo run -p recipes -- lobby`.
//!
//! Each module is a complete program with its test. A page in `docs/src/recipes` explains it, or
//! else its own comments do. The modules share one binary, so that the build links Ordu once.

#![allow(clippy::print_stdout, reason = "the pages show the output")]

mod existing_code;
#[allow(clippy::wildcard_enum_match_arm, reason = "`NameEvent` is not exhaustive")]
mod lobby;
mod pool;
mod singleton;
mod worker_per_device;

use std::error::Error;
use std::process::ExitCode;

type Main = fn() -> Result<(), Box<dyn Error>>;

const RECIPES: [(&str, Main); 5] = [
    ("lobby", lobby::main),
    ("existing-code", existing_code::main),
    ("singleton", singleton::main),
    ("worker-per-device", worker_per_device::main),
    ("pool", pool::main),
];

fn main() -> ExitCode {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let Some((_, recipe)) = RECIPES.iter().find(|(name, _)| *name == wanted) else {
        eprintln!("name a recipe: {}", RECIPES.map(|(name, _)| name).join(", "));
        return ExitCode::FAILURE;
    };
    let Err(error) = recipe() else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}
