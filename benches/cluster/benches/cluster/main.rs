//! Benchmarks a cluster of node processes on this machine.
//!
//! ```sh
//! cargo bench -p ordu-bench                        # all rows about children and names
//! cargo bench -p ordu-bench -- children            # or capacity, states, rebalancing, names,
//!                                                  # channels, rotation
//! cargo bench -p ordu-bench -- paths               # everyday paths, beside their floors
//! cargo bench -p ordu-bench -- entities            # all rows about entities
//! cargo bench -p ordu-bench -- entities etcd sql   # only these; `--help` lists the others
//! cargo bench -p ordu-bench -- attacks             # a hostile member
//! cargo bench -p ordu-bench -- overload            # starved nodes
//! cargo bench -p ordu-bench -- fleet               # fifty nodes
//! ```
//!
//! The program launches copies of itself: `process` starts them, and `servers` has their code.
//! `docs/src/benchmarks.md` explains the rows.
//!
//! Times depend on the machine, so compare them only with other times of the same run.
//! `benches/peers` runs this benchmark beside ractor, kameo and bare tokio.

#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a benchmark prints or fails")]

mod attacks;
mod entities;
mod fleet;
mod overload;
mod paths;
mod process;
mod protocol;
mod rows;
mod servers;
mod table;

use std::process::ExitCode;

use clap::{Arg, Command, arg, value_parser};

use crate::rows::Row;
use crate::table::Scale;

fn main() -> ExitCode {
    if let Some(setup) = ordu_launcher::setup() {
        servers::main(setup);
    }
    let part = |name, names: &[&'static str]| {
        Command::new(name).arg(arg!([NAME] ... "Default: all").value_parser(names.to_vec()))
    };
    let count =
        |option: Arg, default| option.default_value(default).value_parser(value_parser!(usize));
    let overload = part("overload", &overload::DRILLS.map(|(name, ..)| name))
        .arg(count(arg!(--children <N>), "100000"));
    let fleet = Command::new("fleet")
        .arg(count(arg!(--nodes <N>), "50"))
        .arg(count(arg!(--children <N>), "10000"));
    let entities = part("entities", &entities::PARTS)
        .arg(arg!(--store <STORE> "Only the rows of this store").value_parser(entities::STORES))
        .arg(
            arg!(--scale <FACTOR> "Multiplies the large sizes, and the time of a turn")
                .value_parser(value_parser!(f64))
                .default_value("1"),
        );
    let command = part("cluster", &rows::GROUPS.map(|(name, _)| name))
        .arg(arg!(--json "Print JSON instead of a table"))
        // Cargo passes this flag.
        .arg(arg!(--bench).hide(true).global(true))
        .subcommand(part("paths", &paths::PARTS))
        .subcommand(entities)
        .subcommand(part("attacks", &attacks::ATTACKS.map(|(name, ..)| name)))
        .subcommand(overload)
        .subcommand(fleet);
    let given = command.get_matches();
    let (part, chosen) = given.subcommand().unwrap_or(("", &given));
    let names = || chosen.get_many::<String>("NAME");
    let is_chosen = |name: &str| names().is_none_or(|mut all| all.any(|chosen| chosen == name));
    let size = |name| *chosen.get_one::<usize>(name).expect("the size has a default");
    match part {
        "entities" => {
            let store = chosen.get_one::<String>("store").map(String::as_str);
            let scale = Scale::new(*chosen.get_one("scale").expect("the scale has a default"));
            return entities::run(is_chosen, store, scale);
        }
        "paths" => paths::run(is_chosen),
        "attacks" => attacks::print_table(is_chosen),
        "overload" => return overload::run(size("children"), is_chosen),
        "fleet" => fleet::run(size("nodes"), size("children")),
        _ => print_rows(is_chosen, given.get_flag("json")),
    }
    ExitCode::SUCCESS
}

fn print_rows(is_chosen: impl Fn(&str) -> bool, json: bool) {
    let mut rows = Vec::new();
    let mut report = |row: Row<'_>| match json {
        true => rows.push(serde_json::json!(row)),
        false => {
            table::print_value(row.work, &format!("{:.1} {}", row.value, row.unit), row.target)
        }
    };
    if !json {
        table::print_header();
    }
    for (_, measurements) in rows::GROUPS.iter().filter(|(name, _)| is_chosen(name)) {
        measurements.iter().for_each(|measure| measure(&mut report));
    }
    if json {
        println!("{}", serde_json::json!(rows));
    }
}
