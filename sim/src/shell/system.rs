//! The operating system of all machines of one simulation.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use madsim::time::TimeHandle;
use ordu_core::Time;
use ordu_sim_sys::{
    Descriptor, Interest, Outcome, Readiness, SocketOption, ThreadRunner, Unsupported,
};
use tokio::sync::Notify;

use crate::base::locks::locked;
use crate::base::{panics, unsupported};
use crate::shell::outside::spawn;
use crate::shell::sockets::{Boot, Sockets};
use crate::shell::threads::Threads;
use crate::shell::timer::sleep_until;

thread_local! {
    static CURRENT: RefCell<Weak<System>> = const { RefCell::new(Weak::new()) };
}

/// Names the code of a user that is running, or that has run since the last call.
pub(crate) type Culprit = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub(crate) struct System {
    this: Weak<Self>,
    culprit: Option<Culprit>,
    sockets: Mutex<Sockets>,
    pub(super) threads: Threads,
    /// The program whose code runs now.
    running: Mutex<Option<Boot>>,
    /// Whether a task delivers the segments. A run without sockets has none.
    is_delivering: AtomicBool,
    /// Notified when the next segment is due earlier than before.
    is_due_earlier: Notify,
    /// Seeds the generators of tokio's runtimes.
    #[cfg(tokio_unstable)]
    seeds: Mutex<ordu_core::internal::Random>,
}

/// Restores the program that has run before.
pub(crate) struct Running<'a>(&'a System, Option<Boot>);

impl System {
    /// Calls `work` on a thread that must not run anything else afterwards.
    pub(super) fn run<T>(seed: u64, culprit: Option<Culprit>, work: impl FnOnce() -> T) -> T {
        let system = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            culprit,
            sockets: Mutex::new(Sockets::new(seed)),
            threads: Threads::new(seed),
            running: Mutex::default(),
            is_delivering: AtomicBool::new(false),
            is_due_earlier: Notify::new(),
            #[cfg(tokio_unstable)]
            seeds: Mutex::new(ordu_core::internal::Random::new(!seed)),
        });
        CURRENT.set(Arc::downgrade(&system));
        ordu_sim_sys::forbid_real_sockets();
        ordu_sim_sys::with_system(&*system, work)
    }

    /// # Panics
    ///
    /// Panics outside a simulation.
    pub(crate) fn current() -> Arc<Self> {
        CURRENT.with_borrow(Weak::upgrade).expect("the caller runs in a simulation")
    }

    pub(crate) fn with_sockets<T>(&self, call: impl FnOnce(&mut Sockets) -> T) -> T {
        let mut sockets = locked(&self.sockets);
        // A destructor can run after the end of the simulation.
        sockets.now = TimeHandle::try_current().map_or(sockets.now, |clock| clock.elapsed());
        let before = sockets.poll_timeout().unwrap_or(Duration::MAX);
        let result = call(&mut sockets);
        if sockets.poll_timeout().is_some_and(|due| due < before) {
            self.is_due_earlier.notify_one();
        }
        result
    }

    /// Gives the sockets that this thread opens to `boot`, until the result is dropped.
    pub(super) fn enter(&self, boot: Boot) -> Running<'_> {
        Running(self, locked(&self.running).replace(boot))
    }

    /// Permits the next thread that the simulation's own thread spawns.
    pub(super) fn expect_thread() {
        CURRENT.with_borrow(Weak::upgrade).iter().for_each(|system| system.threads.expect_one());
    }

    pub(super) fn take_culprit(&self) -> Option<String> {
        self.culprit.as_ref()?()
    }

    /// Returns the name of the machine from which the current tokio task has read.
    pub(crate) fn requester(&self) -> Option<String> {
        locked(&self.sockets).peer_of_reader(tokio::task::try_id()?)
    }

    #[cfg(tokio_unstable)]
    pub(super) fn draw_seed(&self) -> u64 {
        locked(&self.seeds).draw()
    }

    async fn deliver(self: Arc<Self>) {
        loop {
            let due = self.with_sockets(|sockets| {
                sockets.handle_timeout();
                sockets.poll_timeout()
            });
            // `Time` drops the nanoseconds. Without rounding up, this loop could spin just before
            // `due`.
            let due = due.map(|due| Time::ZERO + (due + Duration::from_micros(1)));
            let timer = OptionFuture::from(due.map(sleep_until));
            tokio::select! {
                biased;
                () = self.is_due_earlier.notified() => (),
                Some(()) = timer => (),
            }
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *locked(&self.0.running) = self.1;
    }
}

impl ordu_sim_sys::System for System {
    fn socket(&self, socket: Descriptor, is_ipv6: bool, is_blocking: bool) -> Outcome<()> {
        // A thread of a blocking pool could use only a blocking socket.
        let is_simulation = CURRENT.with_borrow(|current| 0 < current.strong_count());
        let (Some(boot), true) = (*locked(&self.running), is_simulation) else {
            self.refuse(if is_simulation {
                Unsupported::NoMachine
            } else {
                Unsupported::BlockingSocket
            });
            return Err(ErrorKind::Unsupported);
        };
        if !self.is_delivering.swap(true, Ordering::Relaxed) {
            spawn(Self::current().deliver());
        }
        self.with_sockets(|sockets| sockets.open(boot, socket, is_ipv6, is_blocking));
        Ok(())
    }

    fn bind(&self, socket: Descriptor, address: SocketAddr) -> Outcome<()> {
        self.with_sockets(|sockets| sockets.bind(socket, address))
    }

    fn listen(&self, socket: Descriptor) -> Outcome<()> {
        self.with_sockets(|sockets| sockets.listen(socket))
    }

    fn accept(&self, socket: Descriptor, new: Descriptor) -> Outcome<SocketAddr> {
        self.with_sockets(|sockets| sockets.accept(socket, new))
    }

    fn connect(&self, socket: Descriptor, address: SocketAddr) -> Outcome<()> {
        self.with_sockets(|sockets| sockets.connect(socket, address))
    }

    fn send(&self, socket: Descriptor, parts: &[&[u8]]) -> Outcome<usize> {
        self.with_sockets(|sockets| sockets.send(socket, parts))
    }

    fn receive(&self, socket: Descriptor, bytes_max: usize, peeks: bool) -> Outcome<Vec<u8>> {
        let reader = tokio::task::try_id();
        self.with_sockets(|sockets| sockets.receive((socket, reader), bytes_max, peeks))
    }

    fn shutdown(&self, socket: Descriptor, how: Shutdown) -> Outcome<()> {
        self.with_sockets(|sockets| sockets.shutdown(socket, how))
    }

    fn close(&self, socket: Descriptor) {
        self.with_sockets(|sockets| sockets.close(socket));
    }

    fn local_address(&self, socket: Descriptor) -> Outcome<SocketAddr> {
        locked(&self.sockets).local_address(socket)
    }

    fn peer_address(&self, socket: Descriptor) -> Outcome<SocketAddr> {
        locked(&self.sockets).peer_address(socket)
    }

    fn set_option(&self, socket: Descriptor, option: SocketOption) -> Outcome<()> {
        self.with_sockets(|sockets| sockets.set_option(socket, option))
    }

    fn take_error(&self, socket: Descriptor) -> Option<ErrorKind> {
        self.with_sockets(|sockets| sockets.take_error(socket))
    }

    fn is_blocking(&self, socket: Descriptor) -> bool {
        locked(&self.sockets).is_blocking(socket)
    }

    fn watch(&self, socket: Descriptor, interest: Option<Interest>) -> Outcome<()> {
        locked(&self.sockets).watch(socket, interest)
    }

    fn poll(&self, count_max: usize) -> Vec<Readiness> {
        if !self.is_delivering.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let boot = *locked(&self.running);
        boot.map_or_else(Vec::new, |boot| locked(&self.sockets).poll(boot, count_max))
    }

    fn resolve(&self, name: &str) -> Option<Ipv4Addr> {
        let Some(boot) = *locked(&self.running) else {
            self.refuse(Unsupported::NoMachine);
            return None;
        };
        locked(&self.sockets).resolve(boot, name)
    }

    fn spawn(&self) -> Option<ThreadRunner> {
        let (Some(ticket), Some(this)) = (self.threads.admit(), self.this.upgrade()) else {
            self.refuse(Unsupported::Thread);
            return None;
        };
        Some(Box::new(move |code| {
            ticket.run(&mut || ordu_sim_sys::with_system(&*this, &mut *code))
        }))
    }

    fn pass(&self, duration: Duration) {
        madsim::time::advance(duration);
    }

    fn refuse(&self, what: Unsupported) {
        let remedy = match what {
            Unsupported::Protocol => unsupported::PROTOCOL,
            Unsupported::BlockingSocket => unsupported::BLOCKING_SOCKET,
            Unsupported::Duplicate => unsupported::DUPLICATE,
            Unsupported::RealDescriptor => unsupported::REAL_DESCRIPTOR,
            Unsupported::NoMachine => unsupported::NO_MACHINE,
            Unsupported::Thread => unsupported::THREAD,
        };
        panics::refuse(unsupported::with_place(remedy));
    }
}
