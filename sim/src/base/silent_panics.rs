//! Catches the expected panics of a run without printing them.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use crate::base::unsupported;

thread_local! {
    static IS_SILENT: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `work` without printing its panics. If it panics, returns the panic's message and location
/// as the error.
pub fn catch<R>(work: impl FnOnce() -> R) -> Result<R, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_SILENT.get() {
                return before(info);
            }
            let text = info.payload().downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| info.payload().downcast_ref::<&str>().copied());
            let place = info.location().map(|place| format!(" ({place})")).unwrap_or_default();
            let text = text.unwrap_or("no message");
            let file = info.location().map_or("", |place| place.file());
            let text = unsupported::explain(text, file).unwrap_or_else(|| format!("{text}{place}"));
            LAST.set(Some(text));
        }));
    });
    let was_silent = IS_SILENT.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_SILENT.set(was_silent);
    result.map_err(|_| take_last().unwrap_or_default())
}

/// Returns this thread's last panic within [`catch`], even if other code caught that panic.
pub(crate) fn take_last() -> Option<String> {
    LAST.take()
}
