//! The name of a repair run, which is also the idempotency key of its calls.

use ordu_core::WallTime;
use ordu_core::internal::hash64;

/// Returns `label`, an `@`, the seconds since 1970, and a checksum.
pub(crate) fn new(label: &str, start: WallTime) -> String {
    with_checksum(&format!("{label}@{}", start.as_millis() / 1_000))
}

/// Returns when the run has begun; `None` unless `name` comes from [`new`].
pub(crate) fn start_of(name: &str) -> Option<WallTime> {
    let (plain, _) = name.rsplit_once('-')?;
    let seconds = plain.rsplit_once('@')?.1.parse::<u64>().ok()?;
    (with_checksum(plain) == name).then(|| WallTime::from_millis(seconds.saturating_mul(1_000)))
}

fn with_checksum(plain: &str) -> String {
    format!("{plain}-{:04x}", hash64(plain.as_bytes()) as u16)
}
