//! The kind of a process, and the older kinds that it replaces.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use ordu_core::Blob;
use ordu_core::wire::{decode_first_text, decode_state, encode};

use crate::state::SavedState;

/// Declares that the process type `P` replaces an older kind, and how their types convert. See
/// [`Process::replaces`](crate::Process::replaces).
///
/// A type without a conversion must have the same encoding in both kinds.
#[must_use]
pub struct Replaces<P>(pub(crate) OldKind, pub(crate) PhantomData<fn() -> P>);

impl<P> fmt::Debug for Replaces<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replaces").field("kind", &self.0.name).finish_non_exhaustive()
    }
}

type ConvertFn = dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync;

/// Converts an encoded value to another type. The default keeps the bytes.
#[derive(Clone, Default)]
pub(crate) struct Conversion(pub(crate) Option<Arc<ConvertFn>>);

impl Conversion {
    /// Returns `None` if the bytes are invalid, or the value has no counterpart.
    pub(crate) fn apply(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        self.0.as_ref().map_or_else(|| Some(bytes.to_vec()), |convert| convert(bytes))
    }
}

impl fmt::Debug for Conversion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conversion").finish_non_exhaustive()
    }
}

/// The conversions of one type, to the new kind and back.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conversions {
    pub(crate) to_new: Conversion,
    pub(crate) to_old: Conversion,
}

/// A replaced kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct OldKind {
    pub(crate) name: &'static str,
    pub(crate) args: Conversion,
    pub(crate) state: Conversions,
    pub(crate) messages: Conversions,
    pub(crate) replies: Conversions,
    /// Whether states are written only for the new kind.
    pub(crate) is_one_way: bool,
}

impl OldKind {
    /// Converts a message for the new kind, which begins with the name of that kind.
    pub(crate) fn convert_message(&self, message: &[u8]) -> Option<Vec<u8>> {
        let body = message.get(decode_first_text(message).ok()?.1..)?;
        Some([encode(&self.name), self.messages.to_old.apply(body)?].concat())
    }
}

/// The kind of a process. With an empty name, the process accepts messages and states of all kinds.
#[derive(Debug, Default)]
pub(crate) struct Kind {
    pub(crate) name: String,
    /// The encoded name, with which each message to the process begins; `None` if it is empty.
    pub(crate) prefix: Option<Blob>,
    pub(crate) replaced: Vec<OldKind>,
}

/// A state as it travels between nodes: one or more encodings, each with the kinds that can read
/// it.
type Encodings = Vec<(Vec<String>, Blob)>;

impl Kind {
    pub(crate) fn new(name: &str, replaced: Vec<OldKind>) -> Arc<Self> {
        let prefix = (!name.is_empty()).then(|| Blob::from(encode(&name)));
        Arc::new(Self { name: name.to_owned(), prefix, replaced })
    }

    pub(crate) fn old(&self, name: &str) -> Option<&OldKind> {
        self.replaced.iter().find(|old| old.name == name)
    }

    /// Returns the replaced kind that a member with `kinds` runs instead of this kind.
    pub(crate) fn old_among(&self, kinds: &[String]) -> Option<&OldKind> {
        kinds.iter().find_map(|name| self.old(name)).filter(|_| !kinds.contains(&self.name))
    }

    /// Adds the name of the kind to an encoded state, and the state for each replaced kind. Older
    /// code knows nothing of this kind, and can therefore not convert the state itself.
    pub(crate) fn pack(&self, state: Blob) -> Blob {
        let mut encodings: Encodings = vec![(vec![self.name.clone()], state.clone())];
        for old in self.replaced.iter().filter(|old| !old.is_one_way) {
            match &old.state.to_old.0 {
                None => encodings[0].0.push(old.name.to_owned()),
                Some(convert) => {
                    let converted = convert(&state).map(Blob::from);
                    encodings.extend(converted.map(|state| (vec![old.name.to_owned()], state)));
                }
            }
        }
        Blob::from(encode(&encodings))
    }

    /// Returns the state for this kind from the result of [`Kind::pack`] on any node.
    pub(crate) fn unpack(&self, packed: &[u8]) -> SavedState {
        let encodings: Encodings = decode_state(packed).unwrap_or_default();
        let find = |name: &str| {
            let is_readable = |kind: &String| kind == name || kind.is_empty() || name.is_empty();
            encodings
                .iter()
                .find(|(kinds, _)| kinds.iter().any(is_readable))
                .map(|(_, state)| state)
        };
        // Convert the encoding of the writer if possible, because later encodings can lack data.
        let upgraded = || {
            let mut kinds = encodings.iter().flat_map(|(kinds, _)| kinds);
            let old = kinds.find_map(|kind| self.old(kind))?;
            old.state.to_new.apply(find(old.name)?).map(Blob::from)
        };
        SavedState(find(&self.name).cloned().or_else(upgraded))
    }
}
