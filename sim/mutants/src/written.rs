//! The hand-written bugs, each of which a named test must kill.
//!
//! They guard safety where no draw can: outside the core and the shard machine, or by a mistake
//! that no operator makes. Each needs upkeep when its code changes, so keep at most a dozen.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};

use crate::bug::{Bug, Bugs, Edit};
use crate::hunt::in_parallel;
use crate::job::{Job, Limits};
use crate::options::DRAWN_MAX;
use crate::programs::{self, Program, WORLD};

struct Written {
    name: &'static str,
    file: &'static str,
    /// Text that occurs exactly once in the file.
    old: &'static str,
    /// Its replacement, in which `BUG` is true if the bug is on.
    new: &'static str,
    program: &'static str,
    /// How the names of the tests begin of which one must fail, or a command of [`WORLD`].
    killer: &'static str,
}

const WRITTEN: &[Written] = &[
    Written {
        name: "random-from-an-address",
        file: "core/src/types/random.rs",
        old: "a.wrapping_add(*d).rotate_left(23).wrapping_add(*a);",
        new: "a.wrapping_add(*d).rotate_left(23).wrapping_add(*a) ^ if BUG { \
              (core::ptr::from_ref(&*alloc::boxed::Box::new(*a)).addr() as u64) << 8 } else { 0 };",
        program: WORLD,
        killer: "soak --profile no-faults --seeds 10 --base-seed 0",
    },
    Written {
        name: "lease-is-not-checked-before-the-poll",
        file: "ordu/src/instance/lease_guard.rs",
        old: "if state.is_closed(self.runtime()) {\n            return None;",
        new: "if !BUG && state.is_closed(self.runtime()) {\n            return None;",
        program: "ordu",
        killer: "instance::lease_guard::",
    },
    Written {
        name: "expired-lease-is-renewed",
        file: "ordu/src/instance/lease_guard.rs",
        old: "if self.has_passed(runtime) {",
        new: "if !BUG && self.has_passed(runtime) {",
        program: "ordu",
        killer: "instance::lease_guard::",
    },
    Written {
        name: "caller-leaves-mails-behind",
        file: "ordu/src/engine/mod.rs",
        old: "if self.is_queue_empty() {",
        new: "if BUG || self.is_queue_empty() {",
        program: "ordu",
        killer: "engine::",
    },
    Written {
        name: "combiner-leaves-inputs-behind",
        file: "ordu/src/entity/driver/combiner.rs",
        old: "    !queue.inputs.is_empty()",
        new: "    !BUG && !queue.inputs.is_empty()",
        program: "ordu",
        killer: "entity::driver::tests::",
    },
    Written {
        name: "memory-store-ignores-the-epoch",
        file: "ordu/src/entity/store/memory.rs",
        old: "if !fence.advance(commit) {",
        new: "if !fence.advance(commit) && (!BUG || fence.epoch() <= commit.epoch) {",
        program: "entities_simulated",
        killer: "histories::entities_keep_their_promise_under_random_faults",
    },
    Written {
        name: "postgres-ignores-the-epoch",
        file: "entities/store-postgres/src/schema.rs",
        old: "script += step;",
        new: r#"script += &step.replace("epoch = epochs[item]",
            if BUG { "epoch >= epochs[item]" } else { "epoch = epochs[item]" });"#,
        program: "ordu_store_postgres",
        killer: "tests::store_conforms_directly_and_through_pgbouncer",
    },
    Written {
        name: "raft-log-is-not-synced",
        file: "entities/store-raft/src/log/segments.rs",
        old: "file.write_at(offset, &bytes)?;\n        file.sync()?;",
        new: "file.write_at(offset, &bytes)?;\n        if !BUG { file.sync()?; }",
        program: "entities_simulated",
        killer: "histories::entities_keep_their_promise_on_their_own_disks",
    },
    Written {
        name: "empty-disk-founds-a-store",
        file: "entities/store-raft/src/bootstrap.rs",
        old: "!missing.is_empty()",
        new: "(!BUG && !missing.is_empty())",
        program: "entities_simulated",
        killer: "histories::node_with_an_empty_disk_waits_for_the_other_replicas",
    },
];

/// Returns the hand-written bugs for the repository at `root`.
pub(crate) fn bugs(root: &Path) -> Result<Bugs> {
    numbered().map(|(number, written)| Ok((number, written.bug(root)?))).collect()
}

/// Returns the names of the programs that must kill them.
pub(crate) fn program_names<'a>() -> impl Iterator<Item = &'a str> {
    WRITTEN.iter().map(|written| written.program)
}

/// Runs each bug against its tests, and prints the results. Returns whether all were killed.
pub(crate) fn run(programs: &[Program], scratch: &Path, threads: usize) -> Result<bool> {
    let are_all_killed = AtomicBool::new(true);
    in_parallel(threads, numbered(), |(number, written)| {
        let Written { name, program, killer, .. } = written;
        if let Some(cause) = written.kill(number, programs::find(programs, program)?, scratch)? {
            println!("{name} is killed by {cause}");
        } else {
            println!("FAILED: {name} survives {program} {killer}");
            are_all_killed.store(false, Ordering::Relaxed);
        }
        Ok(())
    })?;
    Ok(are_all_killed.into_inner())
}

fn numbered() -> impl Iterator<Item = (usize, &'static Written)> {
    (DRAWN_MAX + 1..).zip(WRITTEN)
}

impl Written {
    fn bug(&self, root: &Path) -> Result<Bug> {
        let Self { name, file, old, new, .. } = *self;
        let source = fs::read_to_string(root.join(file));
        let source = source.with_context(|| format!("cannot read {file} for the bug {name}"))?;
        let [(start, _)] = Vec::from_iter(source.match_indices(old))[..] else {
            bail!("{file} must contain `{old}` exactly once; update {name} in {}", file!());
        };
        let range = start..start + old.len();
        let line = source[..start].matches('\n').count() + 1;
        Ok(Bug {
            id: 0,
            file: file.to_owned(),
            line,
            function: name.to_owned(),
            function_lines: line..=line,
            operator: "written",
            code: Vec::from_iter(old.split_whitespace()).join(" "),
            edit: Edit::around(range.clone(), "", "").replacing(range, new),
        })
    }

    /// Returns the job that fails only with the bug, and why it fails.
    fn kill(&self, number: usize, program: &Program, scratch: &Path) -> Result<Option<String>> {
        let jobs = self.jobs(program, scratch)?;
        // The gate's sample of seeds is usually enough, and takes an eighth of the time.
        for seed_factor in [None, Some("1")] {
            for mut job in jobs.iter().cloned() {
                job.seed_factor = seed_factor;
                let baseline = job.run(&[], Limits::GENEROUS, scratch)?;
                if let Some(failure) = baseline.verdict.failure() {
                    bail!("{} fails without any bug ({failure})", job.name);
                }
                let outcome = job.run(&[number], job.limits_after(&baseline), scratch)?;
                if let Some(failure) = outcome.verdict.failure()
                    && outcome.acted.contains(&number)
                {
                    return Ok(Some(format!("{} ({failure})", job.name)));
                }
            }
        }
        Ok(None)
    }

    fn jobs<'a>(&self, program: &'a Program, scratch: &Path) -> Result<Vec<Job<'a>>> {
        if program.name == WORLD {
            return Ok(vec![Job::world(program, self.killer, scratch)]);
        }
        let mut tests = program.tests()?;
        tests.retain(|test| test.starts_with(self.killer));
        ensure!(!tests.is_empty(), "no test of {} begins with {}", self.program, self.killer);
        Ok(tests.iter().map(|test| Job::test(program, test)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plant::planted_files;

    #[test]
    fn each_bug_still_applies() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let bugs = bugs(&root).unwrap();
        assert!(bugs.len() <= 12, "prefer a draw to more hand-written bugs");
        for (file, text) in planted_files(&root, &bugs).unwrap() {
            assert!(syn::parse_file(&text).is_ok(), "{file} does not parse with its bugs");
        }
    }
}
