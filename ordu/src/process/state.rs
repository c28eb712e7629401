//! The encoded state, which a process passes on and an entity stores.

use ordu_core::Blob;
use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::wire;

use crate::encoding::parts::digest;
use crate::encoding::unknown::Unknown;
use crate::encoding::{Data, EncodingError, encode};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::process::Actor;
use crate::telemetry::repeats::counted;

/// The conversion between the state of this [version](Actor::VERSION) and that of the version
/// before it.
///
/// ```
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct InEuros {
///     euros: u64,
/// }
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Account {
///     cents: u64,
/// }
///
/// #[ordu::process(kind = "account", version = 2)]
/// impl Account {}
///
/// impl ordu::Upgrade for Account {
///     type Previous = InEuros;
///
///     fn upgrade(previous: InEuros) -> Self {
///         Self { cents: previous.euros * 100 }
///     }
///
///     fn downgrade(&self) -> Option<InEuros> {
///         Some(InEuros { euros: self.cents / 100 })
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has a higher version, but no conversion",
    label = "implement `ordu::Upgrade` for `{Self}`"
)]
pub trait Upgrade: Sized {
    /// The state of the previous version. A state with a field that this type lacks is refused.
    type Previous: Data;

    /// Converts a state that the previous version has written.
    fn upgrade(previous: Self::Previous) -> Self;

    /// Converts the state for the previous version, which runs the child after a failover or a
    /// rollback. Return `None` once no node will run that version again.
    ///
    /// Each saved state also contains the result, but only if [`upgrade`](Self::upgrade) gives the
    /// same state back, apart from the order within collections. Otherwise the previous version
    /// refuses to start the child. In the example, an account of 150 cents needs version 2.
    fn downgrade(&self) -> Option<Self::Previous>;
}

type Decode<P> = fn(&Node, &[u8]) -> Result<P, EncodingError>;
type Downgrade<P> = fn(&P) -> Option<Vec<u8>>;

/// The first byte of a packed state.
const FORMAT: u8 = 1;

/// A state as it travels: its encoding for each version that can read it, and its kind.
type Packed = (Vec<(u32, Blob)>, String);

/// Declares that the value of `P` is its state, in [`Actor::STATE`].
#[derive(Debug)]
pub struct State<P> {
    encode: fn(&P) -> Result<Vec<u8>, EncodingError>,
    decode: Decode<P>,
    pub(crate) merge: Option<fn(&mut P, P)>,
    previous: Option<(Decode<P>, Downgrade<P>)>,
}

impl<P: Actor> State<P> {
    /// Declares a state that is not merged. The winner of a conflict keeps its own state, and its
    /// node reports the other one as [lost](crate::Event::StateLost).
    #[allow(clippy::new_without_default, reason = "the value belongs in a constant")]
    pub const fn new() -> Self
    where
        P: Data,
    {
        Self { encode, decode: decode_on, merge: None, previous: None }
    }

    /// Lets the winner of a conflict add the state of the loser by `merge`.
    pub const fn with_merge(self, merge: fn(&mut P, P)) -> Self {
        Self { merge: Some(merge), ..self }
    }

    /// Reads and writes the state of the previous version too.
    pub const fn with_upgrade(self) -> Self
    where
        P: Upgrade,
    {
        let upgrade: Decode<P> = |node, bytes| decode_whole(node, bytes).map(P::upgrade);
        let downgrade: Downgrade<P> = |state| encode(&state.downgrade()?).ok();
        Self { previous: Some((upgrade, downgrade)), ..self }
    }

    pub(crate) fn encode(&self, state: &P) -> Result<Vec<u8>, EncodingError> {
        (self.encode)(state)
    }

    /// Checks that the next process could start from `encoded`.
    pub(super) fn check(&self, node: &Node, encoded: &[u8]) -> Result<(), EncodingError> {
        (self.decode)(node, encoded).map(drop)
    }

    /// `encoded` is `state` with its unknown fields.
    pub(crate) fn pack(&self, node: &Node, state: &P, encoded: Vec<u8>) -> Blob {
        let previous = self.previous.and_then(|(upgrade, downgrade)| {
            let previous = downgrade(state)?;
            let back = (self.encode)(&upgrade(node, &previous).ok()?).ok()?;
            (back == encoded || digest(&back) == digest(&encoded)).then_some(previous)
        });
        pack_versions(P::KIND, P::VERSION, encoded, previous)
    }

    /// Reads the result of [`State::pack`] of any node.
    pub(crate) fn unpack(&self, node: &Node, packed: &[u8]) -> Result<(P, Unknown), EncodingError> {
        let error = |reason: String| EncodingError::of::<P>(reason);
        let (versions, kind) = decode_packed(packed).map_err(error)?;
        if kind != P::KIND {
            return Err(error(format!("the state is of kind {kind:?}")));
        }
        let find = |version| {
            versions.iter().find(|(written, _)| *written == version).map(|(_, bytes)| bytes)
        };
        if let Some(stored) = find(P::VERSION) {
            let state = (self.decode)(node, stored)?;
            let decodes = |bytes: &[u8]| self.check(node, bytes).is_ok();
            let unknown = Unknown::find(stored, self.encode(&state)?, &decodes).map_err(error)?;
            return Ok((state, unknown));
        }
        if let Some((upgrade, _)) = self.previous
            && let Some(stored) = find(P::VERSION - 1)
        {
            return Ok((upgrade(node, stored)?, Unknown::default()));
        }
        let written = versions.first().map_or(0, |(version, _)| *version);
        Err(error(format!("version {} cannot read this state of version {written}", P::VERSION)))
    }
}

/// The context of a `P`. It keeps the fields of the state that only another release knows.
pub(crate) trait StateOwner<P: Actor>: AsRef<Node> {
    fn unknown(&mut self) -> &mut Unknown;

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
        let known = codec.encode(state).inspect_err(|error| report(self, error))?;
        self.follow(&known);
        let encoded = self.unknown().restore().unwrap_or(known);
        if must_decode {
            codec.check(self.as_ref(), &encoded).inspect_err(|error| report(self, error))?;
        }
        Ok(Some(codec.pack(self.as_ref(), state, encoded)))
    }

    /// Decodes a state, and keeps its unknown fields.
    fn unpack(&mut self, packed: &[u8]) -> Result<P, EncodingError> {
        let codec = P::STATE.ok_or_else(|| EncodingError::of::<P>("this code keeps no state"))?;
        let (state, unknown) = codec.unpack(self.as_ref(), packed)?;
        *self.unknown() = unknown;
        Ok(state)
    }

    /// Moves the unknown fields to their places in `known`, the new encoding of the state.
    fn follow(&mut self, known: &[u8]) {
        let Some(what) = self.unknown().follow(known) else { return };
        let reason = format!("{} {what}", self.describe());
        let node = self.as_ref();
        let reporter = node.reporter();
        reporter.symptoms().add_unknown_field(node.runtime().now(), &reason);
        counted!(reporter.repeats(), warn, "cannot keep an unknown field in its place", reason);
    }
}

/// Leaves out the encoding for the `previous` version if both exceed the limit of a state.
fn pack_versions(kind: &str, version: u32, encoded: Vec<u8>, previous: Option<Vec<u8>>) -> Blob {
    let mut versions = vec![(version, Blob::from(encoded))];
    versions.extend(previous.map(|bytes| (version - 1, Blob::from(bytes))));
    let packed = wire::encode(&(FORMAT, &versions, kind));
    if STATE_BYTES_MAX < packed.len() {
        return Blob::from(wire::encode(&(FORMAT, &versions[..1], kind)));
    }
    Blob::from(packed)
}

/// Returns the encoded value in a packed state, in the version that has written it.
pub fn fields_of(packed: &[u8]) -> Option<Blob> {
    decode_packed(packed).ok()?.0.into_iter().next().map(|(_, fields)| fields)
}

fn decode_packed(packed: &[u8]) -> Result<Packed, String> {
    let rest =
        packed.strip_prefix(&[FORMAT]).ok_or("the state has an unknown format; upgrade Ordu")?;
    wire::decode_state(rest).map_err(|error| error.to_string())
}

/// Fails if `T` lacks a field of `stored`. A conversion has no place for it.
fn decode_whole<T: Data>(node: &Node, stored: &[u8]) -> Result<T, EncodingError> {
    let value = decode_on(node, stored)?;
    let decodes = |bytes: &[u8]| decode_on::<T>(node, bytes).is_ok();
    match Unknown::find(stored, encode(&value)?, &decodes).map_err(EncodingError::of::<T>)?.name() {
        Some(name) => {
            Err(EncodingError::of::<T>(format!("add the field `{name}` for the upgrade")))
        }
        None => Ok(value),
    }
}
