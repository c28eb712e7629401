//! Lets a system decide whether a new thread runs, and when.

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_void};
use std::ptr;
use std::time::Duration;

use libc::{pthread_attr_t, pthread_t, timespec};

use crate::linux::{fail, simulated};
use crate::system::ThreadRunner;

type Start = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

thread_local! {
    /// Whether a system has spawned this thread.
    static IS_SPAWNED: Cell<bool> = const { Cell::new(false) };
}

struct Launch {
    runner: ThreadRunner,
    start: Start,
    argument: *mut c_void,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: Start,
    argument: *mut c_void,
) -> c_int {
    let create = |start: Start, argument: *mut c_void| {
        original!(
            c"pthread_create",
            fn(*mut pthread_t, *const pthread_attr_t, Start, *mut c_void) -> c_int,
            thread,
            attributes,
            start,
            argument
        )
    };
    let Some(decision) = simulated(|system| system.spawn()) else { return create(start, argument) };
    let Some(runner) = decision else { return libc::EPERM };
    let launch = Box::into_raw(Box::new(Launch { runner, start, argument }));
    let error = create(run, launch.cast());
    if error != 0 {
        // SAFETY: No thread has received the box.
        drop(unsafe { Box::from_raw(launch) });
    }
    error
}

unsafe extern "C" fn run(launch: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has given the box to this thread alone.
    let Launch { runner, start, argument } = *unsafe { Box::from_raw(launch.cast::<Launch>()) };
    let mut start = Some(start);
    let mut result = ptr::null_mut();
    IS_SPAWNED.set(true);
    runner(&mut || {
        if let Some(start) = start.take() {
            // SAFETY: The caller of `pthread_create` has asked for this call, once.
            result = unsafe { start(argument) };
        }
    });
    result
}

/// The standard library gives the kernel the deadline of a wait on the thread's own clock. That
/// clock is simulated, so the kernel could wait for any real time. Nothing can wake a spawned
/// thread either, because its simulation waits for it. So such a wait times out at once.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    let is_timed_wait = number == libc::SYS_futex
        && b as c_int & libc::FUTEX_CMD_MASK == libc::FUTEX_WAIT_BITSET
        && d != 0;
    if is_timed_wait && IS_SPAWNED.get() {
        // SAFETY: This argument of this operation points to the deadline.
        let deadline = unsafe { ptr::with_exposed_provenance::<timespec>(d).read() };
        let left = duration_of(deadline).saturating_sub(now());
        if simulated(|system| system.pass(left)).is_some() {
            return fail(libc::ETIMEDOUT);
        }
    }
    original!(c"syscall", fn(c_long, ...) -> c_long, number, a, b, c, d, e, f)
}

fn now() -> Duration {
    let mut now = timespec::default();
    // SAFETY: The pointer leads to a local variable.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    duration_of(now)
}

fn duration_of(time: timespec) -> Duration {
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}
