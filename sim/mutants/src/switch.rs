//! The switch that turns planted bugs on. Each crate with bugs gets a copy of this module.
//!
//! `ORDU_MUTANTS=3,17` turns on the bugs with these numbers. Whether a bug is on or off, the file
//! `ORDU_MUTANTS_LOG` gets the line `reached N` when its code first runs, and `acted N` when the
//! bug first makes a difference there.

extern crate std;

use std::io::Write as _;
use std::sync::atomic::{AtomicU8, Ordering};

const ON: u8 = 1;
const REACHED: u8 = 2;
const ACTED: u8 = 4;

/// The flags of each bug. Bugs sit in hot loops, so only a new flag may cost more than a load.
static FLAGS: [AtomicU8; 2048] = [const { AtomicU8::new(0) }; 2048];

/// Returns `wrong` if the bug `number` is on, and otherwise `right`.
#[inline]
pub(crate) fn pick(number: usize, right: bool, wrong: bool) -> bool {
    let seen = if right == wrong { REACHED } else { REACHED | ACTED };
    let mut flags = FLAGS[number].load(Ordering::Relaxed);
    if flags & seen != seen {
        flags = record(number, seen);
    }
    if flags & ON == 0 { right } else { wrong }
}

/// Returns whether the bug `number` is on.
#[inline]
pub(crate) fn is_on(number: usize) -> bool {
    pick(number, false, true)
}

/// Negates `right` if the bug `number` is on.
#[inline]
pub(crate) fn negate(number: usize, right: bool) -> bool {
    pick(number, right, !right)
}

/// Logs the flags `seen`, and stores them. Returns the flags with `ON` set if the bug is on.
#[cold]
fn record(number: usize, seen: u8) -> u8 {
    if let Some(path) = std::env::var_os("ORDU_MUTANTS_LOG")
        && let Ok(mut log) = std::fs::File::options().append(true).open(path)
    {
        let word = if seen & ACTED == 0 { "reached" } else { "acted" };
        // A single write keeps the lines of several threads apart.
        log.write_all(std::format!("{word} {number}\n").as_bytes()).ok();
    }
    let numbers = std::env::var("ORDU_MUTANTS").unwrap_or_default();
    let is_on = numbers.split(',').any(|word| word.parse() == Ok(number));
    let flags = if is_on { seen | ON } else { seen };
    FLAGS[number].fetch_or(flags, Ordering::Relaxed);
    flags
}
