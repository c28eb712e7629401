//! Explains the operations that a simulation does not support, such as spawning a thread.

use std::backtrace::Backtrace;

pub(crate) const PROTOCOL: &str = "a simulation has only TCP sockets, and no UDP or Unix sockets. \
    Turn that code off in the test, or put it behind a fake: `testbed.fake::<T>()`";
pub(crate) const BLOCKING_SOCKET: &str = "a simulation has no blocking sockets. Use those of \
    tokio, or put the service behind a fake: `testbed.fake::<T>()`";
pub(crate) const DUPLICATE: &str =
    "a simulation cannot duplicate a socket. Share it with an `Arc`, or use `into_split`";
pub(crate) const REAL_DESCRIPTOR: &str = "a simulation cannot wait for a pipe, a Unix socket, a \
    child process or a runtime of your own. Put that code behind a fake: \
    `testbed.fake::<T>()`";
pub(crate) const NO_MACHINE: &str = "an expectation runs on no machine, so it has no sockets. \
    Make the request in `finally`, in a client or in a script";
pub(crate) const THREAD: &str = "a simulation has no threads of your own. Use `tokio::spawn` or \
    `spawn_blocking`, or put the work behind a fake: `testbed.fake::<T>()`";
pub(crate) const BLOCKING_WORK_IN_REPLAY: &str =
    "a replay cannot repeat blocking work, such as `spawn_blocking`, `tokio::fs` or a DNS lookup";

const SOCKET_OUTSIDE_LINUX: &str = "a simulation has sockets only on Linux. Put the service into \
    the environment, and give the simulation a fake of it: `testbed.fake::<T>()`";
const THREAD_OUTSIDE_LINUX: &str = "outside Linux, a simulation has no threads, and so no \
    `spawn_blocking`, no `tokio::fs` and no DNS. Do the work in the task itself, or put it behind \
    a fake: `testbed.fake::<T>()`";

/// Parts of the paths of the standard library, of downloaded crates and of the simulator.
const FOREIGN_PATHS: [&str; 6] =
    ["/rustc/", "/rustlib/", "/registry/src/", "/git/checkouts/", "/sim/src/", "/sim/sys/src/"];

/// Returns advice on fixing the current panic, along with the line of user code that caused it.
/// Returns `None` for an ordinary panic.
pub(crate) fn explain(message: &str, file: &str) -> Option<String> {
    // Madsim makes a system call fail, and the standard library asserts that it succeeded.
    let is_thread = file.contains("std/src/sys/") && file.contains("thread");
    let advice = if cfg!(target_os = "linux") {
        is_thread.then_some(THREAD)
    } else if message.contains("but IO is disabled") {
        Some(SOCKET_OUTSIDE_LINUX)
    } else {
        is_thread.then_some(THREAD_OUTSIDE_LINUX)
    };
    advice.map(with_place)
}

/// Adds the innermost line of user code that is running to `text`.
pub(crate) fn with_place(text: &str) -> String {
    let trace = Backtrace::force_capture().to_string();
    let is_foreign = |place: &&str| FOREIGN_PATHS.iter().any(|part| place.contains(part));
    let mut places = trace.lines().filter_map(|line| line.trim().strip_prefix("at "));
    // Accept only Rust files: the C library may have debug information even if the program has
    // none.
    let place = places.find(|place| place.contains(".rs:") && !is_foreign(place));
    format!("{text} ({})", place.unwrap_or("the line needs debug information"))
}
