//! The encoded state, which a process passes on and an entity stores.

use ordu_core::Blob;
use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::wire::PackedState;

use crate::encoding::parts::digest;
use crate::encoding::unknown::Unknown;
use crate::encoding::unknown::footprint::Footprint;
use crate::encoding::versions::scope::Form;
use crate::encoding::versions::{Versions, census};
use crate::encoding::{Data, EncodingError, decode, encode_as};
use crate::node::Node;
use crate::node::decoder::on_node;
use crate::process::Actor;
use crate::telemetry::repeats::counted;

/// The kind in the state of an entity while its rows are imported. No release reads that state.
pub(crate) const UNFINISHED_IMPORT: &str = "ordu/import";

/// Declares that the value of `P` is its state, in [`Actor::STATE`].
#[derive(Debug)]
pub struct State<P: 'static> {
    encode: fn(Form, &P) -> Result<Vec<u8>, EncodingError>,
    decode: fn(&[u8]) -> Result<P, EncodingError>,
    pub(crate) merge: Option<fn(&mut P, P)>,
    versions: Versions<P>,
}

impl<P: Actor> State<P> {
    /// Declares a state that is not merged, and reads no other version. The winner of a conflict
    /// keeps its own state, and its node reports the other one as [lost](crate::Event::StateLost).
    #[allow(clippy::new_without_default, reason = "the value belongs in a constant")]
    pub const fn new() -> Self
    where
        P: Data,
    {
        Self { encode: encode_as, decode, merge: None, versions: Versions::only(P::VERSION) }
    }

    /// Lets the winner of a conflict add the state of the loser by `merge`.
    pub const fn with_merge(self, merge: fn(&mut P, P)) -> Self {
        Self { merge: Some(merge), ..self }
    }

    /// Reads the earlier `versions`, writes the previous one too, and drops their removed fields.
    ///
    /// # Panics
    ///
    /// Panics unless the versions end at [`Actor::VERSION`]. In a constant, that is an error of the
    /// compiler.
    pub const fn with_versions(self, versions: Versions<P>) -> Self {
        assert!(versions.current() == P::VERSION, "each version needs exactly one conversion");
        Self { versions, ..self }
    }

    pub(crate) fn encode(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        (self.encode)(Form::Compatible, state)
    }

    /// Returns the encoding to which the places of unknown fields refer.
    pub(crate) fn encode_current(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        (self.encode)(Form::Current, state)
    }

    /// `encoded` is `state` with its unknown fields.
    pub(crate) fn pack(&self, node: &Node, state: &P, encoded: Vec<u8>) -> Blob {
        self.pack_within(STATE_BYTES_MAX, node, state, encoded)
    }

    fn pack_within(&self, limit: usize, node: &Node, state: &P, encoded: Vec<u8>) -> Blob {
        let previous = on_node(node, || {
            let previous = self.versions.downgrade(state)?;
            let back = self.encode(&self.versions.upgrade(P::VERSION - 1, &previous).ok()?).ok()?;
            (back == encoded || digest(&back) == digest(&encoded)).then_some(previous)
        });
        PackedState::new(P::KIND, P::VERSION, encoded.into())
            .encode(previous.map(Blob::from), limit)
    }

    /// Reads the result of [`State::pack`] of any node.
    pub(crate) fn unpack(&self, node: &Node, packed: &[u8]) -> Result<(P, Unknown), EncodingError> {
        let packed = PackedState::decode(packed).map_err(EncodingError::of::<P>)?;
        let kind = packed.kind();
        if kind == UNFINISHED_IMPORT {
            return Err(EncodingError::of::<P>("its import has not finished; repeat the import"));
        }
        if kind != P::KIND {
            return Err(EncodingError::of::<P>(format!("the state is of kind {kind:?}")));
        }
        let readable = packed.encodings().iter().find(|(version, _)| self.versions.reads(*version));
        let (version, stored) = readable.unwrap_or(packed.own());
        on_node(node, || {
            if *version != P::VERSION {
                return Ok((self.versions.upgrade(*version, stored)?, Unknown::default()));
            }
            let state = (self.decode)(stored)?;
            let known = self.encode_current(&state)?;
            let decodes =
                |bytes: &[u8]| !self.versions.refuses_probe(bytes) && (self.decode)(bytes).is_ok();
            let unknown = census::paused(|| Unknown::find(stored, known, &decodes));
            Ok((state, unknown.map_err(EncodingError::of::<P>)?))
        })
    }
}

/// The context of a `P`. It keeps the fields of the state that only another release knows.
pub(crate) trait StateOwner<P: Actor>: AsRef<Node> {
    /// The most bytes of a packed state that has the previous version too.
    const PACKED_BYTES_MAX: usize;

    fn unknown(&mut self) -> &mut Unknown;

    /// Receives what a change of the state has done to the values with unknown fields.
    fn note_change(&mut self, footprint: Footprint);

    /// Names the child or the entity for operators.
    fn describe(&self) -> String;

    /// Shows in the node's health that the actor cannot decode `what`. Returns that text.
    fn report_undecodable(&self, what: &str, error: &EncodingError) -> String {
        self.as_ref().record_undecodable(format!("{what} of {}: {error}", self.describe()))
    }

    /// Encodes `state` with its unknown fields; `None` if `P` is stateless. With `must_decode`, an
    /// unreadable result is an error.
    fn pack(&mut self, state: &P, must_decode: bool) -> Result<Option<Blob>, EncodingError> {
        let Some(codec) = P::STATE else { return Ok(None) };
        let report = |owner: &Self, error: &_| drop(owner.report_undecodable("the state", error));
        self.follow(state).inspect_err(|error| report(self, error))?;
        let restored = self.unknown().restore();
        let node = self.as_ref();
        let encoded = on_node(node, || {
            let encoded = restored.map_or_else(|| codec.encode(state), Ok)?;
            if must_decode {
                (codec.decode)(&encoded)?;
            }
            Ok(encoded)
        });
        let encoded = encoded.inspect_err(|error| report(self, error))?;
        Ok(Some(codec.pack_within(Self::PACKED_BYTES_MAX, node, state, encoded)))
    }

    /// Decodes a state, and keeps its unknown fields.
    fn unpack(&mut self, packed: &[u8]) -> Result<P, EncodingError> {
        let codec = P::STATE.ok_or_else(|| EncodingError::of::<P>("this code keeps no state"))?;
        let (state, unknown) = codec.unpack(self.as_ref(), packed)?;
        *self.unknown() = unknown;
        Ok(state)
    }

    /// Moves the unknown fields to their places in `state`.
    fn follow(&mut self, state: &P) -> Result<(), EncodingError> {
        if let Some(codec) = P::STATE.filter(|_| self.unknown().name().is_some()) {
            let footprint = self.unknown().follow(&codec.encode_current(state)?);
            self.note_change(footprint);
        }
        Ok(())
    }

    /// Shows `reason` in the node's health and in the log.
    fn report_doubt(&self, reason: &str) {
        let node = self.as_ref();
        let reporter = node.reporter();
        reporter.symptoms().add_unknown_field(node.runtime().now(), reason);
        counted!(reporter.repeats(), warn, "cannot keep an unknown field in its place", reason);
    }
}

/// Returns the encoded value in a packed state, in the version that has written it.
pub fn fields_of(packed: &[u8]) -> Option<Blob> {
    Some(PackedState::decode(packed).ok()?.own().1.clone())
}
