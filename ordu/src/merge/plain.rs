//! The encoding of the types of this module, which keeps what users see apart from the rest.

use memchr::memmem;
use ordu_core::Blob;
use serde::{Deserialize, Serialize};

use crate::encoding::parts::{Parts, join_list, join_map, split};

/// The encoded name of the second field of [`Frame`].
const MARKER: &[u8] = b"\xa6$merge";

/// An encoded value.
#[derive(Serialize, Deserialize)]
pub(super) struct Frame<V, B> {
    pub(super) value: V,
    #[serde(rename = "$merge")]
    pub(super) bookkeeping: B,
}

/// Removes the bookkeeping from an encoded state. A counter becomes a number, and a set a list.
pub fn without_bookkeeping(state: Blob) -> Blob {
    if memmem::find(&state, MARKER).is_none() { state } else { strip(&state).into() }
}

fn strip(bytes: &[u8]) -> Vec<u8> {
    match split(bytes) {
        Parts::Scalar => bytes.to_vec(),
        Parts::List(elements) => join_list(&Vec::from_iter(elements.into_iter().map(strip))),
        Parts::Map(entries) => match entries[..] {
            [(_, value), (MARKER, _)] => strip(value),
            _ => join_map(&Vec::from_iter(entries.iter().map(|(key, value)| (key, strip(value))))),
        },
    }
}
