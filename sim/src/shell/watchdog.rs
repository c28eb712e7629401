//! Ends the test program if the code of a run never returns to the simulation.
//!
//! No thread can be stopped from outside, so such a run cannot become an ordinary failure.

use std::io::{self, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use madsim::time::TimeHandle;

use crate::base::seeds::replay_command;
use crate::shell::system::Culprit;

/// How often the virtual clock may stand still. A pause in a debugger counts only once.
const LOOKS_MAX: usize = 60;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the run has dropped its sender, on which it first sends its clock.
pub(super) fn watch(seed: u64, run: &Receiver<TimeHandle>, culprit: &Culprit) {
    let Ok(clock) = run.recv() else { return };
    let mut last = clock.elapsed();
    let mut looks = 0;
    while let Err(RecvTimeoutError::Timeout) = run.recv_timeout(LOOK_INTERVAL) {
        let before = std::mem::replace(&mut last, clock.elapsed());
        looks = if before == last { looks + 1 } else { 0 };
        if looks == LOOKS_MAX {
            // The test harness would capture `eprintln!`, and never show it.
            _ = writeln!(
                io::stderr(),
                "seed {seed} hangs: {} has not returned for a real minute. Look for a loop without \
                 an `await`, for a lock that is held across one, and for blocking work that waits \
                 for a task or for other blocking work.\nreplay with: {}",
                culprit().unwrap_or_else(|| "some code".to_owned()),
                replay_command(seed)
            );
            std::process::exit(101);
        }
    }
}
