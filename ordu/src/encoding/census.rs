//! Counts the versioned values that a decoder meets.

use std::cell::RefCell;

use ordu_core::internal::Map;

thread_local! {
    static COUNTS: RefCell<Option<Census>> = const { RefCell::new(None) };
}

/// The number of values for each name of a type and each version.
pub(crate) type Census = Map<(&'static str, u32), u64>;

/// Brings the outer census back, also after a panic.
struct Restore(Option<Census>);

impl Drop for Restore {
    fn drop(&mut self) {
        COUNTS.set(self.0.take());
    }
}

/// Returns the result of `decode`, and the values that it has decoded.
pub(crate) fn take<T>(decode: impl FnOnce() -> T) -> (T, Census) {
    let _restore = Restore(COUNTS.replace(Some(Census::new())));
    let result = decode();
    (result, COUNTS.take().expect("an inner census restores this one"))
}

/// Runs `trial`, which decodes the same values again.
pub(crate) fn paused<T>(trial: impl FnOnce() -> T) -> T {
    let _restore = Restore(COUNTS.take());
    trial()
}

pub(super) fn count(name: &'static str, version: u32) {
    COUNTS.with_borrow_mut(|counts| {
        if let Some(counts) = counts {
            *counts.get_or_default((name, version)) += 1;
        }
    });
}
