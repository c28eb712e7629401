//! What the replaced functions share: the system of a thread, and the way to the originals.
//!
//! Each function has the contract of the original, and relies on it for its pointers. `fcntl`,
//! `ioctl` and `syscall` are variadic in C. Linux passes integers and pointers to such functions in
//! the usual registers, so a definition with fixed parameters receives the same values.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::io::ErrorKind;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use crate::system::{Descriptor, Outcome, System, Unsupported};

/// Calls the C library's own function: `original!(c"close", fn(c_int) -> c_int, fd)`.
macro_rules! original {
    ($name:literal, fn($($parameter:tt)*) -> $result:ty $(, $argument:expr)*) => {{
        use std::ffi::c_void;
        use std::sync::atomic::AtomicPtr;
        type Function = unsafe extern "C" fn($($parameter)*) -> $result;
        static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
        let address = crate::linux::find_original($name, &ADDRESS);
        // SAFETY: The type is the function's declaration in C. The arguments are those of our own
        // caller, who has to keep the same contract.
        unsafe { std::mem::transmute::<*mut c_void, Function>(address)($($argument),*) }
    }};
}

mod addresses;
mod bytes;
mod filter;
mod names;
mod options;
mod poller;
mod sockets;
mod threads;

pub use crate::linux::filter::forbid_real_sockets;
pub use crate::linux::poller::with_simulated_poller;

/// The descriptor of each simulated poller, and of its waker. The kernel hands out the lowest free
/// number, and cannot have this many open files.
const POLLER: c_int = 1 << 30;

thread_local! {
    /// It has no destructor, because an allocator or a dying thread can call a replaced function.
    static SYSTEM: Cell<Option<NonNull<dyn System>>> = const { Cell::new(None) };
}

/// Calls `work`. Meanwhile, the sockets, host names and threads of this thread are those of
/// `system`.
pub fn with_system<T>(system: &(dyn System + 'static), work: impl FnOnce() -> T) -> T {
    struct Restore(Option<NonNull<dyn System>>);

    impl Drop for Restore {
        fn drop(&mut self) {
            SYSTEM.set(self.0);
        }
    }

    let _restore = Restore(SYSTEM.replace(Some(NonNull::from(system))));
    work()
}

/// Calls `call` with the system of this thread, if it has one.
fn simulated<T>(call: impl FnOnce(&dyn System) -> T) -> Option<T> {
    // SAFETY: `with_system` borrows the system for as long as the pointer is set.
    SYSTEM.get().map(|system| call(unsafe { system.as_ref() }))
}

/// Calls `call` if `fd` is simulated, and returns its result in the convention of C.
fn on_socket<T: From<i8>>(
    fd: c_int,
    call: impl FnOnce(&dyn System, Descriptor) -> Outcome<T>,
) -> Option<T> {
    // A static can keep a socket for longer than its simulation.
    let outcome = || simulated(|system| call(system, Descriptor(fd)));
    (POLLER <= fd).then(|| returned(outcome().unwrap_or(Err(ErrorKind::NotFound))))
}

fn new_descriptor() -> Descriptor {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed) % (POLLER as u32 - 1);
    Descriptor(POLLER + 1 + number as c_int)
}

fn refused<T>(system: &dyn System, what: Unsupported) -> Outcome<T> {
    system.refuse(what);
    Err(ErrorKind::Unsupported)
}

/// Refuses a call that a blocking socket would wait in.
fn without_blocking<T>(system: &dyn System, socket: Descriptor, outcome: Outcome<T>) -> Outcome<T> {
    match outcome {
        Err(ErrorKind::WouldBlock) if system.is_blocking(socket) => {
            refused(system, Unsupported::BlockingSocket)
        }
        other => other,
    }
}

fn returned<T: From<i8>>(outcome: Outcome<T>) -> T {
    outcome.unwrap_or_else(|kind| fail(error_number(kind)))
}

fn fail<T: From<i8>>(error: c_int) -> T {
    // SAFETY: The pointer leads to a variable of this thread.
    unsafe { *libc::__errno_location() = error };
    T::from(-1)
}

fn error_number(kind: ErrorKind) -> c_int {
    match kind {
        ErrorKind::AddrInUse => libc::EADDRINUSE,
        ErrorKind::AddrNotAvailable => libc::EADDRNOTAVAIL,
        ErrorKind::BrokenPipe => libc::EPIPE,
        ErrorKind::ConnectionRefused => libc::ECONNREFUSED,
        ErrorKind::ConnectionReset => libc::ECONNRESET,
        ErrorKind::NetworkUnreachable => libc::ENETUNREACH,
        ErrorKind::NotConnected => libc::ENOTCONN,
        ErrorKind::NotFound => libc::EBADF,
        ErrorKind::TimedOut => libc::ETIMEDOUT,
        ErrorKind::Unsupported => libc::EOPNOTSUPP,
        ErrorKind::WouldBlock => libc::EAGAIN,
        _ => libc::EINVAL,
    }
}

/// Takes no lock, because waiting for a lock calls `syscall`.
fn find_original(name: &CStr, cache: &AtomicPtr<c_void>) -> *mut c_void {
    let mut address = cache.load(Ordering::Relaxed);
    if address.is_null() {
        // SAFETY: The name ends with a zero.
        address = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
        assert!(!address.is_null(), "`ordu-sim` needs a dynamically linked C library");
        cache.store(address, Ordering::Relaxed);
    }
    address
}
