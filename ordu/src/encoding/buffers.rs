//! Reuses the temporary buffers of the encoder.
//!
//! A write encodes its arguments, its reply and its state, and the last two again as a check. Each
//! of these would allocate a buffer, and reallocate it several times as it grows.

use std::cell::RefCell;

use ordu_core::Blob;

/// A check needs the value and its second encoding at once.
const SPARES_MAX: usize = 2;
const CAPACITY_MAX: usize = 64 << 10;

thread_local! {
    static SPARES: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer. Recycling it is optional.
pub(crate) fn take() -> Vec<u8> {
    SPARES.try_with(|spares| spares.borrow_mut().pop()).ok().flatten().unwrap_or_default()
}

pub(crate) fn recycle(mut buffer: Vec<u8>) {
    buffer.clear();
    let keep = |spares: &RefCell<Vec<_>>| {
        let mut spares = spares.borrow_mut();
        if spares.len() < SPARES_MAX && buffer.capacity() <= CAPACITY_MAX {
            spares.push(buffer);
        }
    };
    // This fails only while the thread exits.
    SPARES.try_with(keep).ok();
}

/// Returns the content of `buffer`, and recycles it if it is short.
pub(crate) fn into_blob(buffer: Vec<u8>) -> Blob {
    if CAPACITY_MAX < buffer.len() {
        return Blob::from_vec(buffer);
    }
    let blob = Blob::from(&buffer);
    recycle(buffer);
    blob
}
