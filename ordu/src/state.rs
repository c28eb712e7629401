//! The state that a process passes on when its child moves, or when it loses a conflict.

use std::fmt;

use ordu_core::Blob;
use ordu_core::wire::{decode_state, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The part of a process that outlives it, as returned by
/// [`Process::state`](crate::Process::state).
///
/// The encoded state can have 16 MiB. A child with a larger state stays on its node, and
/// [health](crate::Problem::StateTooLarge) names it. A leave or a conflict loses such a state, and
/// reports [`Event::StateLost`](crate::Event::StateLost). The limit is 512 KiB for a process that
/// loses its name to another child or to an unsupervised process.
///
/// The encoding contains no names of fields, so all nodes must use the same type for one
/// [kind](crate::Process::KIND). An enum can gain variants at its end.
pub struct State<'a>(Option<Box<dyn ErasedField + 'a>>);

impl<'a> State<'a> {
    /// Declares that the process has no state.
    pub const NONE: Self = Self(None);

    /// Declares `field` as the state. If two processes ran the child, the winner of the conflict
    /// keeps its own state. Its node discards the other state, and reports
    /// [`Event::StateLost`](crate::Event::StateLost).
    pub fn new<S: Serialize + DeserializeOwned>(field: &'a mut S) -> Self {
        Self(Some(Box::new(Field { field, merge: None::<fn(&mut S, S)> })))
    }

    /// Declares `field` as the state. If two processes ran the child, `merge` adds the state of the
    /// loser to the state of the winner.
    ///
    /// Both processes can have started from the same state, if the network split during a move. So
    /// `merge` should not count the common part twice. The union of two sets has this property, and
    /// the sum of two counters does not.
    pub fn with_merge<S: Serialize + DeserializeOwned>(
        field: &'a mut S,
        merge: impl FnOnce(&mut S, S) + 'a,
    ) -> Self {
        Self(Some(Box::new(Field { field, merge: Some(merge) })))
    }

    pub(crate) fn is_declared(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn encode(self) -> Option<Blob> {
        self.0.map(|field| field.encode())
    }

    pub(crate) fn replace(self, state: &SavedState) -> Result<(), WrongType> {
        self.0.map_or(Ok(()), |field| field.replace(state))
    }

    /// Returns `false` if there is no merge function, or if `state` is of another type.
    pub(crate) fn merge(self, state: &SavedState) -> bool {
        self.0.is_some_and(|field| field.merge(state))
    }
}

impl fmt::Debug for State<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}

struct Field<'a, S, M> {
    field: &'a mut S,
    merge: Option<M>,
}

/// A [`Field`] without its type parameters.
trait ErasedField {
    fn encode(&self) -> Blob;
    fn replace(self: Box<Self>, state: &SavedState) -> Result<(), WrongType>;
    fn merge(self: Box<Self>, state: &SavedState) -> bool;
}

impl<S: Serialize + DeserializeOwned, M: FnOnce(&mut S, S)> ErasedField for Field<'_, S, M> {
    fn encode(&self) -> Blob {
        Blob::from(encode(&*self.field))
    }

    fn replace(self: Box<Self>, state: &SavedState) -> Result<(), WrongType> {
        *self.field = state.decode()?;
        Ok(())
    }

    fn merge(self: Box<Self>, state: &SavedState) -> bool {
        let Some(merge) = self.merge else { return false };
        state.decode().map(|other| merge(self.field, other)).is_ok()
    }
}

/// The final state of another process, see [`Incoming::Merge`](crate::Incoming::Merge).
#[derive(Clone, Eq, PartialEq)]
pub struct SavedState(
    /// The encoded state; `None` if it belongs to an unrelated kind.
    pub(crate) Option<Blob>,
);

impl SavedState {
    /// Returns the state.
    ///
    /// # Errors
    ///
    /// Fails if the state is of another type.
    pub fn decode<S: DeserializeOwned>(&self) -> Result<S, WrongType> {
        decode_state(self.0.as_ref().ok_or(WrongType)?).map_err(|_| WrongType)
    }
}

impl fmt::Debug for SavedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SavedState({} bytes)", self.0.as_ref().map_or(0, |state| state.len()))
    }
}

/// The bytes do not encode a value of the expected type.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the bytes do not encode a value of the expected type")]
pub struct WrongType;
