//! The lease watchdog: aborts the program if the lease of a process expires while the process is
//! being polled.
//!
//! The lease guard checks leases only between polls. A process that blocks within a poll could
//! continue to work after its lease has expired, and only the end of the whole program can stop it.

use std::io::{self, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{iter, thread};

use ordu_core::internal::Set;
use ordu_core::transport::Runtime;
use ordu_core::{ProcessId, Scope, Time};

use crate::instance::Instance;

/// What a node does when the lease of a child expires while its process is running.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum OnLeaseExpiry {
    /// Drops the process without polling it again. A poll in progress still runs until it returns,
    /// for any length of time.
    #[default]
    Stop,
    /// Like `Stop`, but aborts the whole program if a poll of the process is in progress.
    ///
    /// Use `Abort` for processes that can block within a poll, for example in a disk access. An
    /// abort ends the whole program without running destructors, even if the poll would have
    /// returned a moment later. The watchdog does not detect work that a process has passed to
    /// other threads.
    Abort,
}

/// Watches the processes of supervisors that are configured with [`OnLeaseExpiry::Abort`]. The
/// watchdog has its own thread, because all threads that poll processes can be blocked.
///
/// When the watchdog is dropped, its thread continues until no watched process is being polled, and
/// can still abort the program.
pub(crate) struct Watchdog {
    scopes: Set<Scope>,
    started: mpsc::Sender<Weak<Instance>>,
}

impl Watchdog {
    /// The maximum sleep of the thread while there are processes to watch. The sleep must be short,
    /// because its clock can stop while the machine is suspended, although leases continue to
    /// expire.
    const CHECK_INTERVAL: Duration = Duration::from_millis(100);

    /// Starts no thread if there are no `scopes` to watch.
    pub(crate) fn start(scopes: Set<Scope>, runtime: Arc<dyn Runtime>) -> io::Result<Self> {
        let (started, new) = mpsc::channel();
        if !scopes.is_empty() {
            let thread = thread::Builder::new().name("ordu-watchdog".into());
            thread.spawn(move || watch(&new, &*runtime).map_err(|process| abort(&process)))?;
        }
        Ok(Self { scopes, started })
    }

    /// Starts to watch a process of the supervisor `scope`, if this supervisor is watched. Must be
    /// called before the process starts.
    pub(crate) fn watch(&self, scope: Scope, instance: &Arc<Instance>) {
        if self.scopes.contains(&scope) {
            let watched = Arc::downgrade(instance);
            self.started.send(watched).expect("the thread runs as long as the watchdog");
        }
    }
}

/// Watches the processes from the channel `new`. Fails with a process if its lease expires while
/// it is being polled. Returns once the watchdog was dropped and no process is being polled.
fn watch(new: &mpsc::Receiver<Weak<Instance>>, runtime: &dyn Runtime) -> Result<(), ProcessId> {
    let mut watched = Vec::new();
    loop {
        let next = check_leases(&mut watched)?;
        let nap = |at: Time| at.since(runtime.now()).min(Watchdog::CHECK_INTERVAL);
        let nap = next.map_or(Duration::MAX, nap);
        match new.recv_timeout(nap) {
            Ok(process) => watched.extend(iter::once(process).chain(new.try_iter())),
            Err(RecvTimeoutError::Timeout) => (),
            Err(RecvTimeoutError::Disconnected) if watched.iter().any(is_polled) => {
                thread::park_timeout(nap);
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// Removes processes that have ended, and those with an expired lease. Returns when the next lease
/// expires.
///
/// # Errors
///
/// Returns a process that is being polled although its lease has expired.
fn check_leases(watched: &mut Vec<Weak<Instance>>) -> Result<Option<Time>, ProcessId> {
    let mut next = None;
    let mut late = None;
    watched.retain(|instance| {
        let Some(instance) = instance.upgrade() else { return false };
        let until = instance.lease_expiry();
        if until.is_none() && instance.is_polled() {
            late = Some(instance.id().clone());
        }
        next = next.into_iter().chain(until).min();
        until.is_some()
    });
    late.map_or(Ok(next), Err)
}

/// Returns whether a process is being polled. Each poll holds a reference to the instance.
fn is_polled(instance: &Weak<Instance>) -> bool {
    instance.upgrade().is_some_and(|instance| instance.is_polled())
}

const LOG_TIMEOUT: Duration = Duration::from_millis(100);

fn abort(process: &ProcessId) -> ! {
    let text = format!(
        "ordu: aborting: the lease of process {process} expired during a poll, and another \
         node may run its child now; see `SupervisorConfig::on_lease_expiry`"
    );
    let (says, said) = mpsc::channel::<()>();
    // A blocked thread can hold a lock that logging needs. Therefore log on another thread, and
    // wait for it only briefly.
    let speaker = thread::Builder::new().spawn(move || {
        // Ignore an error, because there is no other way to report it.
        let _ = writeln!(io::stderr(), "{text}");
        tracing::error!("{text}");
        drop(says);
    });
    if speaker.is_ok() {
        let _ = said.recv_timeout(LOG_TIMEOUT);
    }
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::node::testing::{at, leased, manual_clock, process};

    #[test]
    fn process_polled_at_the_expiry_of_its_renewed_lease_is_detected() {
        let (clock, set_time) = manual_clock();
        let instance = leased(&clock, at(5));
        let (started, new) = mpsc::channel();
        let own = Arc::clone(&instance);
        let body = Box::pin(async move {
            assert!(own.renew(at(9)));
            set_time(at(8));
            assert_eq!(check_leases(&mut vec![Arc::downgrade(&own)]), Ok(Some(at(9))));
            set_time(at(9));
            started.send(Arc::downgrade(&own)).unwrap();
            watch(&new, &*clock)
        });
        assert_eq!(instance.guarded(body).now_or_never(), Some(Some(Ok(Err(process(1))))));
    }

    #[test]
    fn process_is_not_watched_after_its_end_or_an_expiry_between_polls() {
        let (clock, set_time) = manual_clock();
        let instance = leased(&clock, at(5));
        let ended = Arc::downgrade(&leased(&clock, at(9)));
        let mut watched = vec![Arc::downgrade(&instance), ended];
        assert_eq!(instance.guarded(Box::pin(async { 3 })).now_or_never(), Some(Some(Ok(3))));
        set_time(at(5));
        assert_eq!((check_leases(&mut watched), watched.len()), (Ok(None), 0));

        // A poll is rejected even if it has read the clock before the lease expired.
        set_time(at(4));
        assert_eq!(instance.guarded(Box::pin(async { 3 })).now_or_never(), Some(None));
    }

    #[test]
    fn dropped_watchdog_ends_after_the_last_poll() {
        let (clock, _) = manual_clock();
        let instance = leased(&clock, at(5));
        let (started, new) = mpsc::channel();
        started.send(Arc::downgrade(&instance)).unwrap();
        drop(started);
        let poll = instance.begin_poll();
        let running = thread::spawn(move || watch(&new, &*clock));
        drop(poll);
        assert_eq!(running.join().unwrap(), Ok(()));
    }
}
