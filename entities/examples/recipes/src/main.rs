//! Runs one recipe: `cargo run -p entity-recipes -- transfer`.
//!
//! Each module is a complete `main.rs`. Its first comment explains it and shows its output, except
//! for `saga`, which has a page in `entities/docs/src/recipes`. The modules share one binary, so
//! that the build links Ordu once. They use `MemoryStore`, which loses its data on exit, so a real
//! service needs another store.
//!
//! Each module ends with a simulation, which runs three nodes through crashes, network partitions
//! and other random faults. Each seed produces different faults. To run all 16 of one recipe:
//!
//! ```sh
//! ORDU_SEED_FACTOR=1 cargo test -p entity-recipes transfer::
//! ```

#![allow(clippy::print_stdout, reason = "the pages show the output")]

mod agent;
mod approval;
mod daily_job;
mod fan_out;
mod index_entity;
mod provider_limit;
mod room;
mod saga;
mod sql_table;
mod transfer;

use std::error::Error;
use std::process::ExitCode;

type Main = fn() -> Result<(), Box<dyn Error>>;

const RECIPES: [(&str, Main); 10] = [
    ("transfer", transfer::main),
    ("saga", saga::main),
    ("approval", approval::main),
    ("fan-out", fan_out::main),
    ("provider-limit", provider_limit::main),
    ("room", room::main),
    ("agent", agent::main),
    ("daily-job", daily_job::main),
    ("index-entity", index_entity::main),
    ("sql-table", sql_table::main),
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
