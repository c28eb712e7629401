//! The envelope that wraps a state when it is stored, or handed over to another process.

use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::codec::{decode_prefix, decode_state, encode_blob};
use crate::types::Blob;

/// The first byte of a packed state.
const FORMAT: u8 = 1;

/// The maximum size of an entity's packed state, including both of its encodings.
pub const PACKED_BYTES_MAX: usize = 4 << 20;

/// A state and its kind, with one encoding for each code version that can read it. The encodings
/// are opaque to the core; only the shell decodes them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PackedState {
    /// The version that has written the state comes first.
    encodings: Vec<(u32, Blob)>,
    kind: String,
}

impl PackedState {
    /// Packs a state that was `encoded` by this `version` of `kind`. Also includes its encoding for
    /// the `previous` version, unless the result would exceed `bytes_max`.
    pub fn encode(
        kind: &str,
        version: u32,
        encoded: Blob,
        previous: Option<Blob>,
        bytes_max: usize,
    ) -> Blob {
        let pack = |encodings: &[(u32, &Blob)]| encode_blob(&(FORMAT, encodings, kind));
        let own = (version, &encoded);
        let both = previous.map(|previous| pack(&[own, (version.saturating_sub(1), &previous)]));
        both.filter(|packed| packed.len() <= bytes_max).unwrap_or_else(|| pack(&[own]))
    }

    /// Reads the result of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let rest =
            bytes.strip_prefix(&[FORMAT]).ok_or("the state has an unknown format; upgrade Ordu")?;
        let (encodings, kind): (Vec<_>, _) =
            decode_state(rest).map_err(|error| error.to_string())?;
        if encodings.is_empty() {
            return Err("the state has no version".to_owned());
        }
        Ok(Self { encodings, kind })
    }

    /// Returns the name of the kind.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns the version that has written the state, and its encoding.
    pub fn own(&self) -> &(u32, Blob) {
        &self.encodings[0]
    }

    /// Returns all versions with their encodings, from the highest.
    pub fn encodings(&self) -> &[(u32, Blob)] {
        &self.encodings
    }
}

/// Returns how many bytes of `state` count towards an entity's size limit.
///
/// If the state has two encodings, only the writer's own version counts. Otherwise all bytes count.
/// Reads only the header.
pub fn counted_bytes(state: &[u8]) -> usize {
    match decode_prefix::<(u8, usize, u32, usize)>(state) {
        Ok((FORMAT, 2, _, own)) if own < state.len() && state.len() <= PACKED_BYTES_MAX => own,
        Ok(_) | Err(_) => state.len(),
    }
}
