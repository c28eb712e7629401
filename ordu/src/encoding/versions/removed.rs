//! Fields that a release has removed.
//!
//! The search for unknown fields puts a [`PROBE`] into each field that the type does not write
//! back. A type ignores the probe only in a field that it does not know. A removed field refuses
//! it, so the search leaves that field out. The decoder gets the stored bytes as they are, so a
//! wrong declaration cannot erase a field that the type still has.

use crate::encoding::EncodingError;
use crate::encoding::parts::{PROBE, Parts, has_extension, name_of, split, version_of};

/// Fails if a field of `value` at one of the `paths` contains the probe.
pub(super) fn refuse_probe(value: &[u8], paths: &[&str]) -> Result<(), EncodingError> {
    if !paths.is_empty()
        && has_extension(value, PROBE)
        && paths.iter().any(|path| holds_probe_at(value, path))
    {
        return Err(EncodingError("a removed field has a probe".into()));
    }
    Ok(())
}

fn holds_probe_at(value: &[u8], path: &str) -> bool {
    match split(value) {
        Parts::Scalar => false,
        Parts::List(elements) => elements.iter().any(|element| holds_probe_at(element, path)),
        Parts::Map(entries) => entries.iter().any(|(key, inner)| entry_holds(key, inner, path)),
    }
}

fn entry_holds(key: &[u8], value: &[u8], path: &str) -> bool {
    if version_of(key).is_some() {
        return holds_probe_at(value, path);
    }
    match path.split_once('.') {
        None => name_of(key) == Some(path) && has_extension(value, PROBE),
        Some((first, rest)) => {
            (first == "*" || name_of(key) == Some(first)) && holds_probe_at(value, rest)
        }
    }
}
