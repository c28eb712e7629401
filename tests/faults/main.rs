//! Real processes and sockets under faults. These tests take real time and depend on the speed of
//! the machine. So `cargo test` leaves them out, and `.ci/long processes networks` runs them.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

mod embedding;
mod leases;
#[cfg(target_os = "linux")]
mod networks;
mod releases;
mod tour;

use std::process::Child;

/// A child process that is killed on drop.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
