//! Upgrades: a kind of process takes over the children of an older kind.

use std::marker::PhantomData;
use std::sync::Arc;

use ordu_core::wire::{decode_state, encode};
use ordu_core::{CausalToken, Command, Name, NameError, RequestError, WriteError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kind::{Conversion, Conversions, OldKind, Replaces};
use crate::node::Node;
use crate::operation::{Operation, TIMEOUT};
use crate::process::Process;

fn conversion<A: DeserializeOwned, B: Serialize>(
    convert: impl Fn(A) -> Option<B> + Send + Sync + 'static,
) -> Conversion {
    Conversion(Some(Arc::new(move |bytes| Some(encode(&convert(decode_state(bytes).ok()?)?)))))
}

fn conversions<Old, New>(
    to_new: fn(Old) -> New,
    to_old: impl Fn(New) -> Option<Old> + Send + Sync + 'static,
) -> Conversions
where
    Old: Serialize + DeserializeOwned + 'static,
    New: Serialize + DeserializeOwned + 'static,
{
    Conversions { to_new: conversion(move |old| Some(to_new(old))), to_old: conversion(to_old) }
}

impl<P: Process> Replaces<P> {
    /// Declares that `P` replaces the kind `kind`. A child keeps its first kind, so a third
    /// version must declare both earlier kinds.
    pub fn kind(kind: &'static str) -> Self {
        Self(OldKind { name: kind, ..OldKind::default() }, PhantomData)
    }

    /// Converts the arguments. A child keeps the arguments with which it was first started, so this
    /// conversion is needed until the last child of the old kind has ended.
    pub fn args<Old: DeserializeOwned + 'static>(mut self, to_new: fn(Old) -> P::Args) -> Self {
        self.0.args = conversion(move |old| Some(to_new(old)));
        self
    }

    /// Converts the [state](Process::state). `New` must be the type of the declared field.
    ///
    /// A child can move back to a node with the old code at any time. So each saved state also
    /// contains the result of `to_old`, which counts towards the size limit.
    pub fn state<Old, New>(mut self, to_new: fn(Old) -> New, to_old: fn(New) -> Old) -> Self
    where
        Old: Serialize + DeserializeOwned + 'static,
        New: Serialize + DeserializeOwned + 'static,
    {
        self.0.state = conversions(to_new, move |new| Some(to_old(new)));
        self
    }

    /// Converts messages: from old callers to new processes, and from new callers to old processes.
    ///
    /// `to_old` returns `None` for a message that the old code cannot handle. The call then fails
    /// with [`CallFailure::OtherKind`](crate::CallFailure::OtherKind).
    pub fn messages<Old: Serialize + DeserializeOwned + 'static>(
        mut self,
        to_new: fn(Old) -> P::Message,
        to_old: fn(P::Message) -> Option<Old>,
    ) -> Self {
        self.0.messages = conversions(to_new, to_old);
        self
    }

    /// Converts replies: from old processes to new callers, and from new processes to old callers.
    pub fn replies<Old: Serialize + DeserializeOwned + 'static>(
        mut self,
        to_new: fn(Old) -> P::Reply,
        to_old: fn(P::Reply) -> Old,
    ) -> Self {
        self.0.replies = conversions(to_new, move |new| Some(to_old(new)));
        self
    }

    /// Stops saving states for the old kind. Add this in a later release, when no node will run the
    /// old code again. Old code fails to start a child from such a state.
    pub fn one_way(mut self) -> Self {
        self.0.is_one_way = true;
        self
    }
}

impl Node {
    /// Runs `percent` percent of the children of `kind` with the code that
    /// [replaces](Process::replaces) the kind, and the others with the old code. Default timeout:
    /// 5 s.
    ///
    /// The children move with their states, up to 100 from each node in each heartbeat interval. A
    /// higher percentage only adds children, and 0 moves all children back. While no member has the
    /// chosen version, a child runs with the other one. With `None`, the version does not affect
    /// placement, which is the default.
    pub fn set_rollout(
        &self,
        kind: impl TryInto<Name, Error: Into<NameError>>,
        percent: impl Into<Option<u8>>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        let (node, kind, percent) = (self.clone(), Name::new(kind), percent.into());
        Operation::new((), TIMEOUT, move |(), timeout| async move {
            let kind = kind.map_err(RequestError::from)?;
            node.request(Command::SetRollout { kind, percent }, timeout).await
        })
    }
}
