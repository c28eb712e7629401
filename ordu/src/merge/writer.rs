//! Who is writing to the values of this module, and when.
//!
//! Users pass neither a process id nor a clock. So the task of a child that can merge makes its
//! process the writer of the thread during each poll.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;

use ordu_core::internal::hash64_seeded;
use ordu_core::transport::BoxFuture;
use ordu_core::{ProcessId, WallTime};

thread_local! {
    static CURRENT: RefCell<Option<Writer>> = const { RefCell::new(None) };
}

/// A process that changes its state.
pub(crate) struct Writer {
    id: u64,
    clock: Box<dyn Fn() -> WallTime + Send>,
    /// Whether the process runs `new`.
    is_creating: bool,
    /// The latest time at which it has drawn an id, and how many it has drawn since.
    drawn: (u64, u64),
}

impl Writer {
    pub(crate) fn new(process: &ProcessId, clock: impl Fn() -> WallTime + Send + 'static) -> Self {
        let id = hash64_seeded(&process.number.to_le_bytes(), process.member_id.key().0);
        Self { id, clock: Box::new(clock), is_creating: false, drawn: (0, 0) }
    }

    /// Attributes the writes of `code` to this process.
    pub(crate) fn run<T>(self, code: impl FnOnce() -> T) -> T {
        enter(&mut Some(self), code)
    }

    /// Attributes the writes of `work` to this process.
    pub(crate) fn around<T: 'static>(self, mut work: BoxFuture<T>) -> BoxFuture<T> {
        let mut writer = Some(self);
        Box::pin(poll_fn(move |context| enter(&mut writer, || work.as_mut().poll(context))))
    }
}

fn enter<T>(writer: &mut Option<Writer>, code: impl FnOnce() -> T) -> T {
    struct Restore<'a>(&'a mut Option<Writer>);

    impl Drop for Restore<'_> {
        fn drop(&mut self) {
            CURRENT.with_borrow_mut(|current| mem::swap(current, self.0));
        }
    }

    CURRENT.with_borrow_mut(|current| mem::swap(current, writer));
    let _restore = Restore(writer);
    code()
}

/// Says whether the current process runs `new`. Each copy of the child runs it too, so its writes
/// must not count as changes.
pub(crate) fn set_creating(is_creating: bool) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(writer) = current {
            writer.is_creating = is_creating;
        }
    });
}

pub(super) fn is_creating() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(|writer| writer.is_creating))
}

/// Returns `None` outside a process.
pub(super) fn process() -> Option<u64> {
    CURRENT.with_borrow(|current| Some(current.as_ref()?.id))
}

/// Returns an id that no process has drawn before. It depends on the clock instead of on earlier
/// turns, so a simulation that repeats one turn gets the same.
pub(super) fn draw_id() -> u64 {
    let now = time();
    CURRENT.with_borrow_mut(|current| {
        let Writer { id, drawn: (latest, count), .. } = current.as_mut().expect("a process runs");
        *count = if now <= *latest { *count + 1 } else { 0 };
        *latest = now.max(*latest);
        hash64_seeded([*latest, *count].map(u64::to_le_bytes).as_flattened(), *id)
    })
}

/// Returns the milliseconds of the wall clock. The result is never 0, which is the time of initial
/// values.
pub(super) fn time() -> u64 {
    let time = CURRENT.with_borrow(|current| Some((current.as_ref()?.clock)().as_millis()));
    time.unwrap_or_default().max(1)
}
