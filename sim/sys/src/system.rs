//! The safe interface of a simulated operating system.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::time::Duration;

/// The number of a simulated socket. No two sockets of a program have the same one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "nothing creates one"))]
pub struct Descriptor(pub(crate) i32);

/// The result of a system call. `NotFound` means that the socket is not open.
pub type Outcome<T> = Result<T, ErrorKind>;

/// Runs on a new thread in place of its code, and must call that code.
pub type ThreadRunner = Box<dyn FnOnce(&mut dyn FnMut()) + Send>;

/// What a thread calls in place of its operating system. A method must not panic.
///
/// The methods for sockets have the names and the meanings of those of POSIX. All sockets are TCP
/// sockets, and no method blocks.
#[allow(missing_docs, reason = "POSIX describes the methods for sockets")]
pub trait System {
    fn socket(&self, socket: Descriptor, is_ipv6: bool, is_blocking: bool) -> Outcome<()>;
    fn bind(&self, socket: Descriptor, address: SocketAddr) -> Outcome<()>;
    fn listen(&self, socket: Descriptor) -> Outcome<()>;
    /// Gives the next connection the number `new`, and returns the address of its peer.
    fn accept(&self, socket: Descriptor, new: Descriptor) -> Outcome<SocketAddr>;
    /// Begins to connect.
    fn connect(&self, socket: Descriptor, address: SocketAddr) -> Outcome<()>;
    fn send(&self, socket: Descriptor, parts: &[&[u8]]) -> Outcome<usize>;
    fn receive(&self, socket: Descriptor, bytes_max: usize, peeks: bool) -> Outcome<Vec<u8>>;
    fn shutdown(&self, socket: Descriptor, how: Shutdown) -> Outcome<()>;
    fn close(&self, socket: Descriptor);
    fn local_address(&self, socket: Descriptor) -> Outcome<SocketAddr>;
    fn peer_address(&self, socket: Descriptor) -> Outcome<SocketAddr>;
    fn set_option(&self, socket: Descriptor, option: SocketOption) -> Outcome<()>;
    fn take_error(&self, socket: Descriptor) -> Option<ErrorKind>;
    fn is_blocking(&self, socket: Descriptor) -> bool;

    /// Registers `socket` with the poller of its machine, or removes it.
    fn watch(&self, socket: Descriptor, interest: Option<Interest>) -> Outcome<()>;

    /// Returns the sockets of the current machine whose readiness has changed.
    fn poll(&self, count_max: usize) -> Vec<Readiness>;

    /// Returns the address of the host `name`, if it exists.
    fn resolve(&self, name: &str) -> Option<Ipv4Addr>;

    /// Returns how to run a new thread, or `None` to refuse it.
    fn spawn(&self) -> Option<ThreadRunner>;

    /// Lets time pass for a thread from [`spawn`](Self::spawn), which waits with a timeout.
    fn pass(&self, duration: Duration);

    /// Learns of a call that fails because no simulation supports it.
    fn refuse(&self, what: Unsupported);
}

/// The options that change what a socket does. All others are accepted, and have no effect.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SocketOption {
    /// The opposite of `O_NONBLOCK`.
    Blocking(bool),
    /// `SO_KEEPALIVE`.
    KeepAlive(bool),
    /// `TCP_KEEPIDLE`.
    KeepIdle(Duration),
    /// `TCP_KEEPINTVL`.
    KeepInterval(Duration),
    /// `TCP_KEEPCNT`.
    KeepCount(u32),
    /// `TCP_USER_TIMEOUT`; zero for the default.
    UserTimeout(Duration),
    /// `SO_LINGER` with a time of zero.
    ResetOnClose(bool),
}

/// What a poller wants to know of a socket.
#[derive(Clone, Copy, Debug)]
pub struct Interest {
    /// Identifies the socket to the poller.
    pub token: u64,
    /// Whether it waits to read.
    pub reads: bool,
    /// Whether it waits to write.
    pub writes: bool,
}

/// What a socket can do without waiting.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Readiness {
    /// That of its [`Interest`].
    pub token: u64,
    /// Whether bytes or connections wait.
    pub is_readable: bool,
    /// Whether it is connected, and has room.
    pub is_writable: bool,
    /// Whether the peer will send nothing more.
    pub is_finished: bool,
    /// Whether the connection has failed.
    pub is_broken: bool,
}

/// Something that a simulation cannot do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Unsupported {
    /// A socket of another protocol than TCP.
    Protocol,
    /// A call that would block its thread.
    BlockingSocket,
    /// A second descriptor for a socket.
    Duplicate,
    /// Waiting for a real descriptor, such as a pipe.
    RealDescriptor,
    /// A socket of code that runs on no machine.
    NoMachine,
    /// A thread outside the blocking pool of a machine.
    Thread,
}
