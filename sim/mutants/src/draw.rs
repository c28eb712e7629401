//! Selects the bugs of a run: at random from all sites, or all those of some lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::bug::{Bug, Bugs};
use crate::options::Options;
use crate::sites::{self, Site};
use crate::tree::{CompileError, Tree};

/// The sources of the core.
pub(crate) const CORE: &str = "core/src";

/// The sources of the shard machine.
pub(crate) const SHARDS: &str = "entities/shards/src";

/// The modules of the core that make decisions. The others have types, codecs and test support.
const CORE_MODULES: [&str; 13] = [
    "conflicts",
    "crdt",
    "driver",
    "leases",
    "membership",
    "messages",
    "node",
    "placement",
    "processes",
    "quorum",
    "replication",
    "ring",
    "supervisor",
];

/// A file whose path contains one of these only serves tests.
const TEST_FILES: [&str; 5] = ["tests", "laws.rs", "strategies.rs", "audit.rs", "internals.rs"];

/// Bugs in the order of preference, of which the first `count` that compile are planted.
struct Candidates {
    bugs: Vec<Bug>,
    count: usize,
}

/// Returns the bugs that `options` ask for, numbered from 1. All of them compile.
///
/// The selection is saved, and is reused while the sites stay the same. `--only` reuses it in any
/// case, so that its numbers still mean the same bugs after a change of the code.
pub(crate) fn select(tree: &Tree, options: &Options) -> Result<Bugs> {
    if options.core + options.shards + options.sites.len() == 0 {
        return Ok(Bugs::new());
    }
    let sites = all_sites(tree)?;
    let all = BTreeMap::from_iter(sites.iter().flatten().map(|bug| (bug.id, bug)));
    let version = xxh3_64(format!("{:?}", all.keys()).as_bytes()).to_string();
    let Options { seed, core, shards, sites: lines, .. } = options;
    let name = xxh3_64(format!("{seed} {core} {shards} {lines:?}").as_bytes());
    let path = tree.results().join(format!("{name:016x}.draw"));

    let saved = fs::read_to_string(&path).unwrap_or_default();
    if let Some((saved_version, ids)) = saved.split_once('\n')
        && (saved_version == version || !options.only.is_empty())
    {
        let find = |id: &str| all.get(&id.parse().ok()?).map(|bug| (*bug).clone());
        let numbered = (1..).zip(ids.lines());
        return Ok(numbered.filter_map(|(number, id)| Some((number, find(id)?))).collect());
    }
    let bugs = first_that_compile(candidates(&sites, options)?, |bugs| tree.check(bugs))?;
    let ids = Vec::from_iter(bugs.values().map(|bug| bug.id.to_string()));
    fs::write(&path, format!("{version}\n{}", ids.join("\n"))).context("cannot save the draw")?;
    Ok(bugs)
}

fn all_sites(tree: &Tree) -> Result<Vec<Site>> {
    let mut all = Vec::new();
    for file in tree.files().iter().filter(|file| has_sites(file)) {
        let source = fs::read_to_string(tree.root().join(file))?;
        all.extend(sites::find(file, &source).with_context(|| format!("cannot parse {file}"))?);
    }
    Ok(all)
}

fn has_sites(file: &str) -> bool {
    let module = file.strip_prefix(CORE).and_then(|path| path.split(['/', '.']).nth(1));
    let decides =
        file.starts_with(SHARDS) || module.is_some_and(|name| CORE_MODULES.contains(&name));
    decides && file.ends_with(".rs") && !TEST_FILES.iter().any(|part| file.contains(part))
}

fn candidates(sites: &[Site], options: &Options) -> Result<Vec<Candidates>> {
    let mut lists = Vec::new();
    for (sources, count) in [(CORE, options.core), (SHARDS, options.shards)] {
        let bugs = shuffle(sites.iter().filter(|site| site[0].sources() == sources), options.seed);
        println!("{sources} has {} sites", bugs.len());
        lists.push(Candidates { bugs, count });
    }
    for place in &options.sites {
        let is_there = |bug: &&Bug| format!("{}:{}", bug.file, bug.line) == *place;
        let bugs = Vec::from_iter(sites.iter().flatten().filter(is_there).cloned());
        ensure!(!bugs.is_empty(), "{place} has no site; name the line where one begins");
        lists.push(Candidates { count: bugs.len(), bugs });
    }
    Ok(lists)
}

/// Returns one bug of each site, in a random order.
///
/// The rank of a site is a hash of the seed and of that site alone. So a change of the code leaves
/// the rest of a draw as it was.
fn shuffle<'a>(sites: impl Iterator<Item = &'a Site>, seed: u64) -> Vec<Bug> {
    let hash = |number: u64| xxh3_64_with_seed(&number.to_le_bytes(), seed);
    let mut ranked = Vec::from_iter(sites.map(|site| (hash(site[0].id), site)));
    ranked.sort_by_key(|(rank, _)| *rank);
    let choose =
        |(rank, site): (u64, &Site)| site[(hash(rank) % site.len() as u64) as usize].clone();
    ranked.into_iter().map(choose).collect()
}

/// Takes the first bugs of each list, and replaces those that `check` rejects with the next ones.
/// For example, a statement cannot be dropped if it initializes a variable.
fn first_that_compile(
    mut lists: Vec<Candidates>,
    check: impl Fn(&Bugs) -> Result<Vec<CompileError>>,
) -> Result<Bugs> {
    loop {
        let bugs = first_that_fit(&lists);
        let mut rejected = BTreeSet::new();
        for error in check(&bugs)? {
            let bug = blame(&error, &bugs)
                .with_context(|| format!("no drawn bug explains this error:\n{}", error.text))?;
            if rejected.insert(bug.id) {
                println!("does not compile: {bug}");
            }
        }
        if rejected.is_empty() {
            return Ok(bugs);
        }
        for list in &mut lists {
            list.bugs.retain(|bug| !rejected.contains(&bug.id));
        }
    }
}

fn first_that_fit(lists: &[Candidates]) -> Bugs {
    let mut bugs = Bugs::new();
    for list in lists {
        let wanted = bugs.len() + list.count;
        for bug in &list.bugs {
            if bugs.len() == wanted {
                break;
            }
            let collides = |other: &Bug| {
                other.id == bug.id || (other.file == bug.file && other.edit.crosses(&bug.edit))
            };
            if !bugs.values().any(collides) {
                bugs.insert(bugs.len() + 1, bug.clone());
            }
        }
    }
    bugs
}

/// Returns the bug that is closest to a line of `error`, within the same function.
fn blame<'a>(error: &CompileError, bugs: &'a Bugs) -> Option<&'a Bug> {
    let distance = |bug: &Bug| {
        let places = error.places.iter();
        let near =
            places.filter(|(file, line)| *file == bug.file && bug.function_lines.contains(line));
        near.map(|(_, line)| line.abs_diff(bug.line)).min()
    };
    let suspects = bugs.values().filter_map(|bug| Some((distance(bug)?, bug)));
    suspects.min_by_key(|(distance, _)| *distance).map(|(_, bug)| bug)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sites() -> Vec<Site> {
        sites::find("f.rs", "fn f() {\n a();\n b();\n c();\n d();\n e();\n}").unwrap()
    }

    #[test]
    fn only_deciding_modules_have_sites() {
        assert!(has_sites("core/src/conflicts.rs"));
        assert!(has_sites("core/src/node/inputs.rs"));
        assert!(has_sites("entities/shards/src/rows.rs"));
        assert!(!has_sites("core/src/wire/mod.rs"));
        assert!(!has_sites("core/src/ring/laws.rs"));
        assert!(!has_sites("entities/shards/src/tests/rows.rs"));
    }

    #[test]
    fn order_depends_on_the_seed_but_not_on_other_sites() {
        let order = |sites: &[Site], seed| {
            Vec::from_iter(shuffle(sites.iter(), seed).iter().map(|bug| bug.line))
        };
        let mut all = order(&sites(), 1);
        assert_ne!(all, order(&sites(), 2));
        all.retain(|line| *line != 2);
        assert_eq!(all, order(&sites()[1..], 1));
    }

    #[test]
    fn bug_that_does_not_compile_gives_way_to_the_next() {
        let check = |bugs: &Bugs| {
            let broken = bugs.values().filter(|bug| bug.code == "b();");
            let error = |bug: &Bug| CompileError {
                text: String::new(),
                places: vec![(bug.file.clone(), bug.line)],
            };
            Ok(broken.map(error).collect())
        };
        let lists = vec![Candidates { bugs: sites().concat(), count: 3 }];
        let bugs = first_that_compile(lists, check).unwrap();
        assert_eq!(Vec::from_iter(bugs.values().map(|bug| &bug.code)), ["a();", "c();", "d();"]);
    }
}
