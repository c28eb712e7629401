//! Collects the panics of a run without printing them, also those that other code catches.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::locks::locked;
use crate::base::unsupported;

thread_local! {
    static IS_SILENT: Cell<bool> = const { Cell::new(false) };
    static FOUND: RefCell<Vec<Panic>> = const { RefCell::new(Vec::new()) };
}

static HAS_HOOK: AtomicBool = AtomicBool::new(false);

/// Something that fails a run wherever it happens.
pub(crate) struct Panic {
    pub(crate) text: String,
    /// Whether the code has done what no simulation supports. A panic often follows, and says less.
    pub(crate) is_refusal: bool,
}

/// Calls `work` without printing its panics. If it panics, returns the panic's message and location
/// as the error. Also fails if the simulation has refused a system call of `work`.
pub fn catch<R>(work: impl FnOnce() -> R) -> Result<R, String> {
    keep_hook();
    let earlier = FOUND.with_borrow(Vec::len);
    let was_silent = IS_SILENT.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_SILENT.set(was_silent);
    FOUND.with_borrow_mut(|found| {
        let earlier = earlier.min(found.len());
        let refusal = found[earlier..].iter().position(|panic| panic.is_refusal);
        let text = match (result, refusal) {
            (_, Some(place)) => found.swap_remove(earlier + place).text,
            (Ok(output), None) => return Ok(output),
            (Err(payload), None) => {
                found.drain(earlier..).next_back().map_or_else(|| message(&*payload), |it| it.text)
            }
        };
        found.truncate(earlier);
        Err(text)
    })
}

/// Returns what this thread has recorded within [`catch`], in its order.
pub(crate) fn take() -> Vec<Panic> {
    FOUND.take()
}

pub(crate) fn record(panic: Panic) {
    FOUND.with_borrow_mut(|found| found.push(panic));
}

/// Records that the code has done what no simulation supports.
pub(crate) fn refuse(text: String) {
    record(Panic { text, is_refusal: true });
}

/// Installs the hook that records panics, unless it is there. The code of a user can replace it at
/// any time, so call this between any two polls.
pub(crate) fn keep_hook() {
    /// A hook is dropped when another one replaces it.
    struct Presence;

    impl Drop for Presence {
        fn drop(&mut self) {
            HAS_HOOK.store(false, Ordering::Release);
        }
    }

    static INSTALLING: Mutex<()> = Mutex::new(());
    // A thread that is panicking must not change the hook.
    if HAS_HOOK.load(Ordering::Acquire) || std::thread::panicking() {
        return;
    }
    let _installing = locked(&INSTALLING);
    if HAS_HOOK.swap(true, Ordering::AcqRel) {
        return;
    }
    let before = panic::take_hook();
    let presence = Presence;
    panic::set_hook(Box::new(move |info| {
        let _presence = &presence;
        if IS_SILENT.get() { record(panic_of(info)) } else { before(info) }
    }));
}

fn panic_of(info: &PanicHookInfo<'_>) -> Panic {
    let text = message(info.payload());
    let place = info.location().map(|place| format!(" ({place})")).unwrap_or_default();
    match unsupported::explain(&text, info.location().map_or("", |place| place.file())) {
        Some(text) => Panic { text, is_refusal: true },
        None => Panic { text: text + &place, is_refusal: false },
    }
}

fn message(payload: &(dyn Any + Send)) -> String {
    let owned = payload.downcast_ref::<String>().map(String::as_str);
    owned.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message").to_owned()
}
