//! Explains panics caused by operations that a simulation does not support, such as opening a real
//! socket or spawning a thread.

use std::backtrace::Backtrace;

const SOCKET: &str = "a simulation has no real sockets. Put the service into the environment, and \
                      give the simulation a fake of it: `testbed.fake::<T>()`";
const THREAD: &str = "a simulation has no threads, and so no `spawn_blocking`, no `tokio::fs` and \
                      no DNS. Do the work in the task itself, or put it behind a fake: \
                      `testbed.fake::<T>()`";

/// Parts of the paths of the standard library and of downloaded crates.
const FOREIGN_PATHS: [&str; 4] = ["/rustc/", "/rustlib/", "/registry/src/", "/git/checkouts/"];

/// Returns advice on fixing the current panic, along with the line of user code that caused it.
/// Returns `None` for an ordinary panic.
pub(crate) fn explain(message: &str, file: &str) -> Option<String> {
    let remedy = if message.contains("but IO is disabled") {
        SOCKET
    } else if file.contains("std/src/sys/") && file.contains("thread") {
        // Madsim makes a system call fail, and the standard library asserts that it succeeded.
        THREAD
    } else {
        return None;
    };
    let trace = Backtrace::force_capture().to_string();
    let is_foreign = |place: &&str| FOREIGN_PATHS.iter().any(|part| place.contains(part));
    // Skip the innermost frames, which belong to the panic hook.
    let callers = trace.lines().skip_while(|line| !line.contains("core::panicking::"));
    let mut places = callers.filter_map(|line| line.trim().strip_prefix("at "));
    // Accept only Rust files: the C library may have debug information even if the program has
    // none.
    let place = places.find(|place| place.contains(".rs:") && !is_foreign(place));
    Some(format!("{remedy} ({})", place.unwrap_or("the line needs debug information")))
}
