//! The encoded state, which a process passes on and an entity stores.

use std::mem;

use futures_util::future::BoxFuture;
use ordu_core::Blob;
use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::wire::PackedState;

use crate::encoding::codec::Codec;
use crate::encoding::field_names::written_names;
use crate::encoding::loss::{Difference, Loss};
use crate::encoding::preserved::{Origin, Preserved};
use crate::encoding::scope::Form;
use crate::encoding::versions::Versions;
use crate::encoding::{Data, EncodingError, buffers, census, decode, encode_as};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::process::Actor;

/// The kind in the state of an entity while its rows are imported. No release reads that state.
pub(crate) const UNFINISHED_IMPORT: &str = "ordu/import";

/// Declares that the value of `P` is its state, in [`Actor::STATE`].
#[derive(Debug)]
pub struct State<P: Actor> {
    encode: fn(Form, &P) -> Result<Vec<u8>, EncodingError>,
    decode: fn(&[u8]) -> Result<P, EncodingError>,
    codec: Codec,
    pub(crate) written_names: fn(&P) -> Option<Vec<&'static str>>,
    pub(crate) merge: Option<MergeFn<P>>,
    versions: Versions<P>,
}

/// A merge hook, which gets the winner, the loser and the context.
pub type MergeHook<P> =
    for<'a> fn(&'a mut P, P, &'a mut <P as Actor>::Context) -> BoxFuture<'a, ()>;

/// How the winner of a conflict adds the state of the loser.
#[derive(Debug)]
pub(crate) enum MergeFn<P: Actor> {
    Plain(fn(&mut P, P)),
    Hook(MergeHook<P>),
}

impl<P: Actor> MergeFn<P> {
    pub(crate) async fn run(self, winner: &mut P, loser: P, cx: &mut P::Context) {
        match self {
            Self::Plain(merge) => merge(winner, loser),
            Self::Hook(hook) => hook(winner, loser, cx).await,
        }
    }
}

impl<P: Actor> Clone for MergeFn<P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P: Actor> Copy for MergeFn<P> {}

impl<P: Actor> State<P> {
    /// Declares a state that is not merged, and reads no other version. The winner of a conflict
    /// keeps its own state, and its node reports the other one as [lost](crate::Event::StateLost).
    #[allow(clippy::new_without_default, reason = "the value belongs in a constant")]
    pub const fn new() -> Self
    where
        P: Data,
    {
        Self {
            encode: encode_as,
            decode,
            codec: Codec::of::<P>(),
            written_names,
            merge: None,
            versions: Versions::only(P::VERSION),
        }
    }

    /// Lets the winner of a conflict add the state of the loser by `merge`, if there is one.
    pub const fn with_merge(self, merge: Option<fn(&mut P, P)>) -> Self {
        match merge {
            Some(merge) => Self { merge: Some(MergeFn::Plain(merge)), ..self },
            None => self,
        }
    }

    /// Like [`with_merge`](Self::with_merge), for a hook that can wait, and takes the context.
    pub const fn with_merge_hook(self, hook: MergeHook<P>) -> Self {
        Self { merge: Some(MergeFn::Hook(hook)), ..self }
    }

    /// Reads the earlier `versions`, writes the previous one too, and drops their removed fields.
    ///
    /// # Panics
    ///
    /// Panics unless the versions end at [`Actor::VERSION`]. In a constant, that is a compile
    /// error.
    pub const fn with_versions(self, versions: Versions<P>) -> Self {
        assert!(versions.current() == P::VERSION, "each version needs exactly one conversion");
        Self { codec: self.codec.with_removed(versions.removed()), versions, ..self }
    }

    pub(crate) fn encode(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        (self.encode)(Form::Compatible, state)
    }

    /// Like [`encode`](Self::encode), but fails unless the result reads back unchanged.
    pub(crate) fn encode_checked(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        let bytes = self.encode(state)?;
        self.codec.check_written(&bytes).map(|()| bytes)
    }

    /// Visits each part of `state` exactly once, because it tries no downgrade.
    pub(crate) fn encode_current(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        (self.encode)(Form::Current, state)
    }

    /// Adds the kind, the version and the previous version to the `encoded` state.
    pub(crate) fn pack(&self, node: &Node, state: &P, encoded: Vec<u8>) -> Blob {
        let previous = on_node(node, || self.downgrade(state));
        PackedState::encode(P::KIND, P::VERSION, encoded.into(), previous, STATE_BYTES_MAX)
    }

    fn downgrade(&self, state: &P) -> Option<Blob> {
        let mark = |state: &P| (self.encode)(Form::Marked, state).ok();
        self.versions.downgrade(Form::Compatible, state, &mark).map(Blob::from)
    }

    /// Returns how this release would write the `packed` state differently, if it is in the current
    /// version.
    pub(crate) fn compare(
        &self,
        node: &Node,
        packed: &[u8],
    ) -> Result<Vec<Difference>, EncodingError> {
        let packed = PackedState::decode(packed).map_err(EncodingError::of::<P>)?;
        let current = packed.encodings().iter().find(|(version, _)| *version == P::VERSION);
        current.map_or(Ok(Vec::new()), |(_, stored)| on_node(node, || self.codec.compare(stored)))
    }

    /// Reads the result of [`State::pack`] of any node.
    pub(crate) fn unpack(
        &self,
        node: &Node,
        packed: &[u8],
    ) -> Result<(P, Preserved), EncodingError> {
        let packed = PackedState::decode(packed).map_err(EncodingError::of::<P>)?;
        let kind = packed.kind();
        if kind == UNFINISHED_IMPORT {
            return Err(EncodingError::of::<P>("its import has not finished; retry the import"));
        }
        if kind != P::KIND {
            return Err(EncodingError::of::<P>(format!("the state is of kind {kind:?}")));
        }
        let readable = packed.encodings().iter().find(|(version, _)| self.versions.reads(*version));
        let (version, stored) = readable.unwrap_or(packed.own());
        let decode = || match *version == P::VERSION {
            true => (self.decode)(stored),
            false => self.versions.upgrade(*version, stored),
        };
        on_node(node, || {
            let state = decode()?;
            let encode = |form| (self.encode)(form, &state);
            let mut preserved = match *version == P::VERSION {
                true => Preserved::find(stored, &encode, self.codec)?,
                false => Preserved::of(Origin::Completed),
            };
            if preserved.origin() == Origin::Completed {
                let again = self.encode_current(&census::paused(decode)?)?;
                preserved.find_inventions(&encode(Form::Current)?, &again);
            }
            Ok((state, preserved))
        })
    }
}

/// The context of a `P`. It keeps the fields of the state that only another release knows.
pub(crate) trait StateOwner<P: Actor>: AsRef<Node> {
    /// The most bytes of a packed state that has the previous version too.
    const PACKED_BYTES_MAX: usize;

    fn preserved(&mut self) -> &mut Preserved;

    /// Receives a misread field that the code has changed. The packed state has the new value.
    fn note_overwritten(&mut self, loss: Loss);

    /// Returns whether errors must not quote the content of the top-level `field`.
    fn hides(&self, field: &str) -> bool;

    /// Names the child or the entity for operators.
    fn describe(&self) -> String;

    /// Shows in the node's health that the actor cannot decode `what`. Returns that text.
    fn report_undecodable(&self, what: &str, error: &EncodingError) -> String {
        self.as_ref().record_undecodable(format!("{what} of {}: {error}", self.describe()))
    }

    /// Encodes `state` with its preserved fields; `None` if `P` is stateless. With
    /// `must_read_back`, it is an error if the result decodes as another value.
    fn pack(&mut self, state: &P, must_read_back: bool) -> Result<Option<Blob>, EncodingError> {
        let Some(codec) = P::STATE else { return Ok(None) };
        let mut preserved = mem::take(self.preserved());
        let mut overwritten = None;
        let result = on_node(self.as_ref(), || {
            if !preserved.is_empty() {
                let encode = |form| (codec.encode)(form, state);
                let written = preserved.write(&encode, codec.codec)?;
                if must_read_back {
                    written.read_back?;
                }
                overwritten = written.overwritten;
                // The previous version would lack the unknown fields.
                let is_complete = preserved.losses().next().is_none();
                return Ok((written.bytes, is_complete.then(|| codec.downgrade(state)).flatten()));
            }
            let bytes =
                if must_read_back { codec.encode_checked(state)? } else { codec.encode(state)? };
            Ok((bytes, codec.downgrade(state)))
        });
        *self.preserved() = preserved;
        let result =
            result.map_err(|error: EncodingError| error.redacted(|field| self.hides(field)));
        let (bytes, previous) =
            result.inspect_err(|error| drop(self.report_undecodable("the state", error)))?;
        if let Some(loss) = overwritten {
            let loss = if self.hides(loss.top_field()) { loss.redacted() } else { loss };
            self.note_overwritten(loss);
        }
        let bytes = buffers::into_blob(bytes);
        Ok(Some(PackedState::encode(P::KIND, P::VERSION, bytes, previous, Self::PACKED_BYTES_MAX)))
    }

    /// Decodes a state, and preserves the fields that the code drops or misreads.
    fn unpack(&mut self, packed: &[u8]) -> Result<P, EncodingError> {
        let codec = P::STATE.ok_or_else(|| EncodingError::of::<P>("this code keeps no state"))?;
        let unpacked = codec.unpack(self.as_ref(), packed);
        let (state, preserved) =
            unpacked.map_err(|error| error.redacted(|field| self.hides(field)))?;
        *self.preserved() = preserved;
        Ok(state)
    }
}

/// Returns the encoded value in a packed state, in the version that has written it.
pub fn fields_of(packed: &[u8]) -> Option<Blob> {
    Some(PackedState::decode(packed).ok()?.own().1.clone())
}
