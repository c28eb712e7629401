//! Prints the fate of each bug, and the score.

use crate::bug::Bugs;
use crate::draw::{CORE, SHARDS};
use crate::journal::Journal;
use crate::{gate, random};

pub(crate) fn print(bugs: &Bugs, journal: &Journal) {
    println!("\nKilled:");
    for (number, bug) in bugs {
        if let Some(kill) = journal.kills.get(number) {
            println!("{number:4} {bug}\n       {}: {}", kill.layer, kill.cause);
        }
    }
    if !journal.ignored.is_empty() {
        println!("\nIgnored, because they fail without a bug:");
        for (job, reason) in &journal.ignored {
            println!("     {job} ({reason})");
        }
    }
    println!("\nSurvivors:");
    for (number, bug) in bugs.iter().filter(|(number, _)| !journal.kills.contains_key(number)) {
        println!("{number:4} {bug}\n       {}", fate(*number, journal));
    }
    println!();
    for sources in [CORE, SHARDS] {
        print_score(sources, bugs, journal);
    }
}

/// Says how close the tests came, which tells a reader whether they lack a case or a check.
fn fate(survivor: usize, journal: &Journal) -> &'static str {
    if journal.acted.contains(&survivor) {
        "acted unnoticed"
    } else if journal.reached.contains(&survivor) {
        "reached without effect"
    } else {
        "never reached"
    }
}

fn print_score(sources: &str, bugs: &Bugs, journal: &Journal) {
    let planted = bugs.iter().filter(|(_, bug)| bug.sources() == sources);
    let kills = Vec::from_iter(planted.map(|(number, _)| journal.kills.get(number)));
    let killed_by = |layer| kills.iter().flatten().filter(|kill| kill.layer == layer).count();
    let all = kills.len();
    let random = killed_by(random::LAYER);
    let gate = killed_by(gate::LAYER);
    if 0 < all {
        let survivors = all - random - gate;
        println!(
            "{sources}: of {all} bugs, random runs kill {random}, tests of the gate {gate} more, \
             and {survivors} survive"
        );
    }
}
