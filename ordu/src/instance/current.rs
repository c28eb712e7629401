//! The call that the current task handles.
//!
//! The calls that a process makes while it handles a call inherit its deadline.
//!
//! A process handles one message at a time, so it would deadlock if it called itself, directly or
//! through other processes. To detect this, each call carries the list of processes that are
//! waiting for it, and a call that would close a cycle fails at once.

use std::any::Any;
use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;

use ordu_core::internal::hash64;
use ordu_core::messages::TraceContext;
use ordu_core::{CallError, MemberKey, Name, ProcessId, Time};

use crate::instance::gate::Gate;

thread_local! {
    /// The process whose method this thread is polling. It cannot be passed to calls as an
    /// argument, because user code makes those calls.
    static CURRENT: RefCell<Option<Caller>> = const { RefCell::new(None) };
}

/// Identifies a process or an entity.
pub(crate) type PathEntry = (MemberKey, u64);

/// A process that runs one of its methods, and can make calls there.
pub(crate) struct Caller {
    process: PathEntry,
    /// What waits for the result of the method; `None` if the method handles no call.
    waiting: Option<Waiting>,
    /// Set in a turn of an entity.
    gate: Option<Arc<Gate>>,
    /// Set in code of an entity that runs outside its turns.
    aside: Option<Aside>,
}

#[derive(Clone)]
pub(crate) enum Aside {
    /// Has the steps of the attempt, whose type only the entity layer knows.
    Job(Arc<dyn Any + Send + Sync>),
    LaterReply,
}

/// What waits for the reply to a call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiting {
    /// The processes that wait for the reply, from the first to the last.
    path: Box<[PathEntry]>,
    /// The deadline of the call. The processes do not wait any longer.
    pub(crate) until: Time,
    trace: Option<Box<TraceContext>>,
}

impl Waiting {
    #[inline]
    pub(crate) fn new(path: Vec<PathEntry>, until: Time, trace: Option<TraceContext>) -> Self {
        Self { path: path.into(), until, trace: trace.map(Box::new) }
    }

    pub(crate) fn trace(&self) -> Option<TraceContext> {
        self.trace.as_deref().copied()
    }
}

impl Caller {
    pub(crate) fn new(process: &ProcessId, waiting: Option<Waiting>) -> Self {
        Self { process: entry(process), waiting, gate: None, aside: None }
    }

    pub(crate) fn of_entity(
        kind: &str,
        key: &Name,
        waiting: Option<Waiting>,
        gate: Arc<Gate>,
    ) -> Self {
        Self { process: entity_entry(kind, key), waiting, gate: Some(gate), aside: None }
    }

    pub(crate) fn aside(aside: Aside) -> Self {
        // The entity does not wait for this code, and no member has this key.
        let process = (MemberKey(0), 0);
        Self { process, waiting: None, gate: None, aside: Some(aside) }
    }

    /// Returns the processes that wait for a call of this process at `now`.
    fn path(&self, now: Time) -> Vec<PathEntry> {
        let waiting: &[PathEntry] = match &self.waiting {
            Some(waiting) if now < waiting.until => &waiting.path,
            Some(_) | None => &[],
        };
        [waiting, &[self.process]].concat()
    }
}

/// Awaits `method`, a method of the process `caller`. Borrows the future of the method, because an
/// `async fn` would store it twice.
pub(crate) fn run_as<F: Future + ?Sized>(
    caller: Caller,
    mut method: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    let mut caller = Some(caller);
    poll_fn(move |context| {
        let _entered = Entered::new(&mut caller);
        method.as_mut().poll(context)
    })
}

/// Reads the call that the current task handles. Returns `None` if the task does not run a method
/// of a process, or if the method handles no call.
pub(crate) fn current_call<T>(read: impl FnOnce(&Waiting) -> T) -> Option<T> {
    CURRENT.with_borrow(|caller| Some(read(caller.as_ref()?.waiting.as_ref()?)))
}

pub(crate) fn current_aside() -> Option<Aside> {
    CURRENT.with_borrow(|caller| caller.as_ref()?.aside.clone())
}

pub(crate) fn current_process() -> Option<PathEntry> {
    CURRENT.with_borrow(|caller| Some(caller.as_ref()?.process))
}

/// Returns the processes that wait for the current task at `now`; `None` if it runs no method.
#[inline]
pub(crate) fn current_path(now: Time) -> Option<Vec<PathEntry>> {
    CURRENT.with_borrow(|caller| caller.as_ref().map(|caller| caller.path(now)))
}

/// Returns the processes that wait while the current task calls `process`. Tasks other than the
/// methods of a process can wait and serve at the same time, so they do not count.
///
/// # Errors
///
/// Fails if `process` itself waits for this call.
#[inline]
pub(crate) fn path_to(process: &ProcessId, now: Time) -> Result<Vec<PathEntry>, CallError> {
    let Some(path) = current_path(now) else { return Ok(Vec::new()) };
    if path.contains(&entry(process)) {
        return Err(CallError::WouldDeadlock { process: process.clone(), name: None });
    }
    Ok(path)
}

/// Returns the gate of the turn that the current task runs, if it runs an entity.
#[inline]
pub(crate) fn current_gate() -> Option<Arc<Gate>> {
    CURRENT.with_borrow(|caller| caller.as_ref()?.gate.clone())
}

/// Returns whether the entity waits for the current task, so that it cannot answer a call.
pub(crate) fn is_entity_waiting(kind: &str, key: &Name, now: Time) -> bool {
    let waits = |caller: &Caller| caller.path(now).contains(&entity_entry(kind, key));
    CURRENT.with_borrow(|caller| caller.as_ref().is_some_and(waits))
}

pub(crate) fn entity_entry(kind: &str, key: &Name) -> PathEntry {
    (MemberKey(hash64(kind.as_bytes())), hash64(key.as_bytes()))
}

#[inline]
pub(crate) fn entry(process: &ProcessId) -> PathEntry {
    (process.member_id.key(), process.number)
}

/// Makes a process the current one of this thread, until this value is dropped.
struct Entered<'a>(&'a mut Option<Caller>);

impl<'a> Entered<'a> {
    #[inline]
    fn new(caller: &'a mut Option<Caller>) -> Self {
        swap(caller);
        Self(caller)
    }
}

impl Drop for Entered<'_> {
    #[inline]
    fn drop(&mut self) {
        swap(self.0);
    }
}

#[inline]
fn swap(caller: &mut Option<Caller>) {
    CURRENT.with_borrow_mut(|current| mem::swap(current, caller));
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::node::testing::{at, process};
    use crate::util::panics::catch;

    #[test]
    fn callers_leave_the_path_at_their_deadline() {
        let path = vec![entry(&process(1)), entry(&process(2))];
        let caller = Caller::new(&process(3), Some(Waiting::new(path, at(1), None)));
        assert_eq!(caller.path(at(0)), [1, 2, 3].map(|number| entry(&process(number))));
        assert_eq!(caller.path(at(1)), [entry(&process(3))]);
    }

    #[test]
    fn panic_of_a_method_leaves_no_current_process() {
        let caller = Caller::new(&process(1), None);
        let panics = pin!(async { "on demand".parse::<u64>().unwrap() });
        assert!(catch(|| run_as(caller, panics).now_or_never().is_some()).is_err());
        assert_eq!(current_process(), None);
    }
}
