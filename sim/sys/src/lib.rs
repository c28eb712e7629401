//! Lets a [`System`] stand in for the sockets and threads of the operating system, on one thread.
//!
//! This is a private part of `ordu-sim`, and holds all of its unsafe code.
//!
//! # Why it is unsafe
//!
//! Tokio, hyper and the standard library have no hook for another network, but they all call the C
//! library. So this crate defines functions such as `connect` itself, and the linker prefers those
//! to the originals. They receive raw pointers, and translate them into the safe calls of a
//! `System`. Madsim replaces the clocks in the same way.
//!
//! A thread without a `System` gets the original functions, so other tests of the program keep
//! their real sockets.
//!
//! # Descriptors
//!
//! A simulated socket has a number that the kernel never hands out, and no resource in the kernel.
//! So no limit on open files applies, and a function that this crate does not replace fails with
//! `EBADF` instead of doing something real.
//!
//! Only Linux is supported. Elsewhere, [`with_system`] changes nothing.

#[cfg(target_os = "linux")]
mod linux;
mod system;

#[cfg(target_os = "linux")]
pub use crate::linux::{forbid_real_sockets, with_simulated_poller, with_system};
pub use crate::system::{
    Descriptor, Interest, Outcome, Readiness, SocketOption, System, ThreadRunner, Unsupported,
};

/// Whether [`with_system`] has an effect on this platform.
pub const IS_SUPPORTED: bool = cfg!(target_os = "linux");

/// Calls `work`.
#[cfg(not(target_os = "linux"))]
pub fn with_system<T>(_: &(dyn System + 'static), work: impl FnOnce() -> T) -> T {
    work()
}

/// Calls `build`.
#[cfg(not(target_os = "linux"))]
pub fn with_simulated_poller<T>(build: impl FnOnce() -> T) -> T {
    build()
}

/// Does nothing.
#[cfg(not(target_os = "linux"))]
pub fn forbid_real_sockets() {}
