//! Replaces epoll, through which tokio learns which sockets are ready.

use std::cell::Cell;
use std::ffi::{c_int, c_uint};

use libc::epoll_event;

use crate::linux::{POLLER, on_socket, refused, simulated};
use crate::system::{Descriptor, Interest, Readiness, Unsupported};

thread_local! {
    static IS_BUILDING: Cell<bool> = const { Cell::new(false) };
}

/// Calls `build`, which creates a tokio runtime. That runtime polls the [`System`](crate::System)
/// of its thread, never sleeps, and receives no signals.
pub fn with_simulated_poller<T>(build: impl FnOnce() -> T) -> T {
    IS_BUILDING.set(true);
    let built = build();
    IS_BUILDING.set(false);
    built
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_create1(flags: c_int) -> c_int {
    if IS_BUILDING.get() {
        return POLLER;
    }
    original!(c"epoll_create1", fn(c_int) -> c_int, flags)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn eventfd(count: c_uint, flags: c_int) -> c_int {
    if IS_BUILDING.get() {
        return POLLER;
    }
    original!(c"eventfd", fn(c_uint, c_int) -> c_int, count, flags)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    poller: c_int,
    operation: c_int,
    fd: c_int,
    event: *mut epoll_event,
) -> c_int {
    let changed = on_socket(poller.max(fd), |system, _| {
        if IS_BUILDING.get() {
            return Ok(0);
        }
        if poller != POLLER || fd < POLLER {
            return refused(system, Unsupported::RealDescriptor);
        }
        // SAFETY: Each other operation has an event.
        let event = (operation != libc::EPOLL_CTL_DEL).then(|| unsafe { event.read() });
        system.watch(Descriptor(fd), event.map(interest_of)).map(|()| 0)
    });
    changed.unwrap_or_else(|| {
        original!(
            c"epoll_ctl",
            fn(c_int, c_int, c_int, *mut epoll_event) -> c_int,
            poller,
            operation,
            fd,
            event
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    poller: c_int,
    events: *mut epoll_event,
    room: c_int,
    timeout: c_int,
) -> c_int {
    if poller != POLLER {
        return original!(
            c"epoll_wait",
            fn(c_int, *mut epoll_event, c_int, c_int) -> c_int,
            poller,
            events,
            room,
            timeout
        );
    }
    let room = usize::try_from(room).unwrap_or(0);
    let ready = simulated(|system| system.poll(room)).unwrap_or_default();
    for (place, readiness) in (0..room).zip(&ready) {
        // SAFETY: The array has room for this many events.
        unsafe { events.add(place).write(event_of(readiness)) };
    }
    ready.len().min(room) as c_int
}

fn interest_of(event: epoll_event) -> Interest {
    let has = |flag: c_int| event.events & flag as u32 != 0;
    Interest { token: event.u64, reads: has(libc::EPOLLIN), writes: has(libc::EPOLLOUT) }
}

fn event_of(readiness: &Readiness) -> epoll_event {
    let flags = [
        (readiness.is_readable, libc::EPOLLIN),
        (readiness.is_writable, libc::EPOLLOUT),
        (readiness.is_finished, libc::EPOLLIN | libc::EPOLLRDHUP),
        (readiness.is_broken, libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLERR | libc::EPOLLHUP),
    ];
    let events = flags.iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, flag)| all | flag);
    epoll_event { events: events as u32, u64: readiness.token }
}
