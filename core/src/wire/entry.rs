//! The keys and entries of journals. A journal is the replicated map that one incarnation writes.
//!
//! An *owned* entry, such as a registered name, belongs to one incarnation. An owned entry
//! describes a process, and is deleted when that process ends. A *shared* entry, such as a child's
//! specification, outlives its writer. Other members copy the entry into their journals. The first
//! byte of a key is its class, which identifies the kind of entry. The first byte of an encoded
//! entry (the value under a key) is its format version. A node also stores and relays entries that
//! it cannot decode.
//!
//! The classes 20 to 127 are reserved for new owned entries, and 128 to 254 for new shared entries.
//! A node with an older software version can thus tell from the class whether an unknown entry must
//! outlive its writer.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;
use core::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::codec;
use crate::crdt::{Dot, Write};
use crate::quorum::{Mode, SharedSettings};
use crate::resolution::{Origin, Precedence, Rank, Rule, Standing};
use crate::ring::Weight;
use crate::spec::{ChildOutcome, ChildSpec, Fitness, Restart};
use crate::types::limits::{HANDOVERS_MAX, KINDS_MAX, METHODS_MAX, NAMESPACES_MAX, STRATEGIES_MAX};
use crate::types::{
    Address, Blob, ChildId, ChildKey, Generation, Incarnation, Labels, MemberId, MemberKey, Name,
    Namespace, NodeId, ProcessId, Role, Scope, Stamp, ThinList, hash64, hash64_seeded,
};

/// The format version of the journal entries that this build writes.
const FORMAT: u8 = 1;

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Key {
    /// The [`MemberEntry`] of the node.
    Member,
    /// A name claimed by a process on the node.
    Name(Scope, Name),
    /// A claim, which announces that the node is starting, running or stopping this child.
    Claim(Scope, ChildId),
    /// The specification of one generation of a child.
    Spec(Scope, ChildId, Generation),
    /// The end of one generation of a child, and of the earlier generations that the same member
    /// created.
    Ended(Scope, ChildId, Generation),
    /// Records that a process of this node has won a conflict and merged the loser's state. The
    /// fields are the incarnation and the local id of the losing process.
    Merged(MemberKey, u64),
    /// The membership of a process in a group. The `u64` is the local id of the process. The entry
    /// contains the metadata of the process in that group.
    Group(Scope, Name, u64),
    /// One write to a key that any member may write. The [`Dot`] identifies the write.
    SharedEntry(SharedKey, Dot),
    /// Records that the journal's writer has chosen a member to run this child.
    Assigned(Scope, ChildId),
    /// What a released claim leaves for the next process of the child. The number is the local id
    /// of the last process under that claim.
    Handover(Scope, ChildId, u64),
    /// Announces that a name or group membership belongs to a moving child, and waits for the next
    /// process of that child. The bytes are the encoded [`Key::Name`] or [`Key::Group`] of that
    /// entry, which is in the same journal.
    KeptName(Scope, ChildId, Blob),
    /// The number of child states that the node lost while draining or leaving, if any.
    LostStates,
    /// One page of all that has ended, as far as the node knows: a
    /// [`RangesEntry`](crate::wire::ranges::RangesEntry).
    Ranges(u64),
}

/// The key of a shared entry that any member may write.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) enum SharedKey {
    /// Metadata of a registry.
    Meta(Scope, Name),
    /// The ids of the nodes that are allowed to be members, as a
    /// [`BTreeSet`](alloc::collections::BTreeSet).
    Members,
    /// The evicted incarnations of a node.
    Evicted(NodeId),
    /// A child that has exceeded its restart budget on a node.
    GivenUp(Scope, ChildId, NodeId),
    /// Whether rebalancing of a supervisor's children is paused.
    MovesPaused(Scope),
    /// An operator's ban on placing children on a node ([`Cordon`](crate::placement::Cordon)).
    Cordon(NodeId),
    /// The rollout of new code for one kind of child. The entry holds the percentage of these
    /// children that must run the new code.
    Rollout(Name),
    /// A name or group that was given to a child, and so outlasts its process. The bytes are the
    /// [`Key::listing`]. This variant comes last, so that a scan of the others can stop at it.
    Given(Scope, ChildId, Blob),
}

impl SharedKey {
    /// Returns the journal key that stores one write to this entry. `dot` is the write's id.
    fn encode(&self, dot: &[u8]) -> Blob {
        match self {
            Self::Meta(scope, name) => concat(7, &[&scope.to_bytes(), dot, name.as_bytes()]),
            Self::Members => concat(8, &[dot]),
            Self::Evicted(node) => concat(9, &[dot, node.as_str().as_bytes()]),
            Self::GivenUp(scope, child, node) => {
                let node = node.as_str().as_bytes();
                concat(10, &[&scope.to_bytes(), &child.to_bytes(), dot, node])
            }
            Self::MovesPaused(scope) => concat(12, &[&scope.to_bytes(), dot]),
            Self::Cordon(node) => concat(14, &[dot, node.as_str().as_bytes()]),
            Self::Rollout(kind) => concat(15, &[dot, kind.as_bytes()]),
            Self::Given(scope, child, listing) => {
                concat(18, &[&scope.to_bytes(), &child.to_bytes(), dot, listing])
            }
        }
    }
}

impl Key {
    pub(crate) fn encode(&self) -> Blob {
        match self {
            Self::Member => concat(0, &[]),
            Self::LostStates => concat(17, &[]),
            Self::Ranges(page) => concat(19, &[&page.to_be_bytes()]),
            Self::Name(scope, name) => concat(1, &[&scope.to_bytes(), name.as_bytes()]),
            Self::Claim(scope, child) => concat(2, &[&scope.to_bytes(), &child.to_bytes()]),
            Self::Spec(scope, child, generation) => generation_key(3, *scope, *child, *generation),
            Self::Ended(scope, child, generation) => generation_key(4, *scope, *child, *generation),
            Self::Merged(member_id, number) => {
                concat(5, &[&member_id.0.to_be_bytes(), &number.to_be_bytes()])
            }
            Self::Group(scope, group, number) => {
                concat(6, &[&scope.to_bytes(), &number.to_be_bytes(), group.as_bytes()])
            }
            Self::SharedEntry(key, dot) => {
                let dot = [dot.stamp.as_u64(), dot.writer.0].map(u64::to_be_bytes);
                key.encode(dot.as_flattened())
            }
            Self::Assigned(scope, child) => concat(11, &[&scope.to_bytes(), &child.to_bytes()]),
            Self::KeptName(scope, child, key) => {
                concat(16, &[&scope.to_bytes(), &child.to_bytes(), key])
            }
            Self::Handover(scope, child, number) => {
                concat(13, &[&scope.to_bytes(), &child.to_bytes(), &number.to_be_bytes()])
            }
        }
    }

    /// Decodes a key. Returns `None` if the key is malformed or has an unknown class (the first
    /// byte).
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = KeyReader(bytes);
        let [class] = rest.take()?;
        let shared = |dot: Dot, key: SharedKey| Self::SharedEntry(key, dot);
        let key = match class {
            0 => Self::Member,
            1 => Self::Name(rest.scope()?, rest.name()?),
            2 => Self::Claim(rest.scope()?, rest.child()?),
            3 => Self::Spec(rest.scope()?, rest.child()?, rest.generation()?),
            4 => Self::Ended(rest.scope()?, rest.child()?, rest.generation()?),
            5 => Self::Merged(MemberKey(rest.number()?), rest.number()?),
            6 => {
                let scope = rest.scope()?;
                let number = rest.number()?;
                Self::Group(scope, rest.name()?, number)
            }
            7 => {
                let scope = rest.scope()?;
                let dot = rest.dot()?;
                Self::SharedEntry(SharedKey::Meta(scope, rest.name()?), dot)
            }
            8 => Self::SharedEntry(SharedKey::Members, rest.dot()?),
            9 => shared(rest.dot()?, SharedKey::Evicted(rest.node()?)),
            10 => {
                let scope = rest.scope()?;
                let child = rest.child()?;
                let dot = rest.dot()?;
                Self::SharedEntry(SharedKey::GivenUp(scope, child, rest.node()?), dot)
            }
            11 => Self::Assigned(rest.scope()?, rest.child()?),
            12 => Self::SharedEntry(SharedKey::MovesPaused(rest.scope()?), rest.dot()?),
            13 => Self::Handover(rest.scope()?, rest.child()?, rest.number()?),
            14 => shared(rest.dot()?, SharedKey::Cordon(rest.node()?)),
            15 => shared(rest.dot()?, SharedKey::Rollout(rest.name()?)),
            16 => Self::KeptName(rest.scope()?, rest.child()?, Blob::from(mem::take(&mut rest.0))),
            17 => Self::LostStates,
            18 => {
                let (scope, child, dot) = (rest.scope()?, rest.child()?, rest.dot()?);
                shared(dot, SharedKey::Given(scope, child, Blob::from(mem::take(&mut rest.0))))
            }
            19 => Self::Ranges(rest.number()?),
            _ => return None,
        };
        rest.0.is_empty().then_some(key)
    }

    /// Returns whether `bytes` are the key of an entry that outlives the incarnation that wrote it.
    /// Reads only the first byte, which identifies the kind of entry.
    pub(crate) fn is_shared_key(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(3 | 4 | 7..=10 | 12 | 14 | 15 | 18))
    }

    /// Returns whether `key` and `value` form a shared (cluster-wide) entry that is too new for
    /// this version of Ordu to decode. Other members keep such an entry after its writer stops.
    pub(crate) fn is_unknown_shared(key: &[u8], value: &[u8]) -> bool {
        matches!(key.first(), Some(128..=254))
            || Self::is_shared_key(key) && value.first().is_some_and(|format| FORMAT < *format)
    }

    /// Returns the bytes that identify a name or a group, whichever process has it.
    pub(crate) fn listing(&self) -> Blob {
        if let Self::Group(scope, group, _) = self {
            return Self::Group(*scope, group.clone(), 0).encode();
        }
        self.encode()
    }

    /// Returns the key under which the process `number` has the name or the group `listing`.
    pub(crate) fn of_listing(listing: &[u8], number: u64) -> Option<Self> {
        let key = Self::decode(listing)?;
        if let Self::Group(scope, group, _) = key {
            return Some(Self::Group(scope, group, number));
        }
        matches!(key, Self::Name(..)).then_some(key)
    }

    /// Returns the child, if this is the key of a claim or a handover. The next process of the
    /// child continues from such an entry, even if its writer has stopped.
    pub(crate) fn succeeded_child(&self) -> Option<ChildKey> {
        let (Self::Claim(scope, child) | Self::Handover(scope, child, _)) = *self else {
            return None;
        };
        Some((scope, child))
    }

    /// Returns whether `bytes` are the key of an [`EndedEntry`].
    pub(crate) fn is_end_key(bytes: &[u8]) -> bool {
        bytes.first() == Some(&4)
    }
}

/// Returns an encoded key: the byte `class`, which identifies the kind of entry, followed by
/// `parts`.
fn concat(class: u8, parts: &[&[u8]]) -> Blob {
    let mut bytes = Vec::with_capacity(48);
    bytes.push(class);
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    Blob::from(bytes)
}

fn generation_key(class: u8, scope: Scope, child: ChildId, generation: Generation) -> Blob {
    let generation = [generation.creator().0, generation.stamp().as_u64()].map(u64::to_be_bytes);
    concat(class, &[&scope.to_bytes(), &child.to_bytes(), generation.as_flattened()])
}

/// Decodes a key part by part. Reading a name or a node id consumes all remaining bytes.
struct KeyReader<'a>(&'a [u8]);

impl KeyReader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (part, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*part)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn scope(&mut self) -> Option<Scope> {
        self.take().map(Scope::from_bytes)
    }

    fn child(&mut self) -> Option<ChildId> {
        self.take().map(ChildId::from_bytes)
    }

    fn generation(&mut self) -> Option<Generation> {
        Some(Generation::new(MemberKey(self.number()?), Stamp::from_u64(self.number()?)))
    }

    fn dot(&mut self) -> Option<Dot> {
        let stamp = Stamp::from_u64(self.number()?);
        Some(Dot { stamp, writer: MemberKey(self.number()?) })
    }

    fn name(&mut self) -> Option<Name> {
        Name::new(mem::take(&mut self.0)).ok()
    }

    fn node(&mut self) -> Option<NodeId> {
        NodeId::new(str::from_utf8(mem::take(&mut self.0)).ok()?).ok()
    }
}

/// Maximum length of `ClaimEntry::includes` and `HandoverEntry::includes`. These lists identify the
/// states that a child's earlier processes have handed over. A list has at most one item for each
/// state that members still keep for the child.
const INCLUDES_MAX: usize = 4 * HANDOVERS_MAX;

/// Deserializes a list, and keeps its first `MAX` items. Only a faulty member writes longer lists.
fn truncated<'de, D, T, const MAX: usize>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let mut items = Vec::deserialize(deserializer)?;
    if MAX < items.len() {
        items.truncate(MAX);
        items.shrink_to_fit();
    }
    Ok(items)
}

fn includes<'de, D, T>(deserializer: D) -> Result<ThinList<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    truncated::<_, _, INCLUDES_MAX>(deserializer).map(ThinList::from)
}

/// The value of a journal entry. Its encoding starts with a format byte.
pub(crate) trait Entry: Serialize + DeserializeOwned {
    fn encode(&self) -> Blob {
        Blob::from(codec::encode(&(FORMAT, self)))
    }

    /// Decodes an entry. Returns `None` if the entry is malformed or has an unknown format.
    fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.first() != Some(&FORMAT) {
            return None;
        }
        codec::decode::<(u8, Self)>(bytes).ok().map(|(_, entry)| entry)
    }
}

impl<T: Serialize + DeserializeOwned> Entry for T {}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct NameEntry {
    /// The rank of the process, which decides conflicts over the name.
    pub(crate) rank_inputs: RankInputs,
    pub(crate) value: Blob,
    /// Whether the process has ended in a move, and only holds the name for its successor.
    pub(crate) is_kept: bool,
    /// Whether the name was given to an earlier process of the child, which may still run.
    pub(crate) is_inherited: bool,
}

/// The value under a [`Key::SharedEntry`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct WriteEntry {
    /// The stamp of the writer's previous write, to any key.
    pub(crate) previous: Option<Stamp>,
    pub(crate) write: Write,
}

/// The value under a [`SharedKey::Given`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct GivenEntry {
    /// The generation of the child with which the name or the membership ends.
    pub(crate) generation: Generation,
    /// The takeovers of the process that got it. A process with another count has inherited it.
    pub(crate) takeovers: u32,
    /// The value of the name, or the metadata in the group.
    pub(crate) value: Blob,
}

/// A claim: a journal entry in which a node announces that it is starting, running or stopping a
/// child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClaimEntry {
    pub(crate) rank_inputs: RankInputs,
    /// The epoch counts the child's runs. A new claim gets the child's highest known epoch plus
    /// one. The epoch also increases at a restart, and when the process merges the state of a
    /// duplicate process.
    pub(crate) epoch: u64,
    /// Whether the process is running. The value is `false` while the process starts, or waits for
    /// a lease or a restart.
    pub(crate) running: bool,
    /// Whether the process has started and then ended by itself. The child waits for its restart.
    pub(crate) has_exited: bool,
    /// Whether any process has started under this claim.
    pub(crate) has_started: bool,
    /// How many nodes in a row have died soon after they started the child.
    pub(crate) crashes: u32,
    /// The member that ran the child before, and why it no longer does.
    pub(crate) predecessor: Option<(MemberKey, DeletionReason)>,
    /// The member that created the generation that the process runs. The creation time is in
    /// `rank_inputs.origin`.
    pub(crate) creator: MemberKey,
    /// Why the last start of the child failed. A successful start resets the field to `None`.
    pub(crate) failure: Option<Box<str>>,
    /// The handovers that a process under this claim has received. Their writers can delete them.
    #[serde(deserialize_with = "includes")]
    pub(crate) includes: ThinList<HandoverId>,
    /// The [stamps](KeptNameEntry::stamp) of the offers of names and groups that the process has
    /// dealt with. The members that keep these entries can then delete them.
    #[serde(deserialize_with = "includes")]
    pub(crate) inherited: ThinList<Stamp>,
}

impl ClaimEntry {
    /// Returns the generation of the child that the process runs.
    pub(crate) fn generation(&self) -> Generation {
        let RankInputs { origin, stamp, .. } = self.rank_inputs;
        Generation::new(self.creator, origin.map_or(stamp, |origin| origin.stamp))
    }
}

/// The [`Rank`] of a process, as stored in a journal entry. The entry omits the process's node,
/// which is always the node that writes the journal.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct RankInputs {
    /// The local id of the process.
    pub(crate) number: u64,
    pub(crate) stamp: Stamp,
    /// The id and the creation time of the child that the process runs. If this field is `None`,
    /// the method `rank` uses the id and `stamp` of the process instead.
    #[serde(with = "origin_as_numbers")]
    pub(crate) origin: Option<Origin>,
    pub(crate) takeovers: u32,
    pub(crate) fencing_token: Option<u64>,
    pub(crate) moves: u64,
    pub(crate) precedence: Precedence,
    /// Decides between copies of one child. Unlike the rank, it can rise while the process runs.
    pub(crate) standing: Standing,
}

/// Serde visits each byte of an id by itself, which would be a third of the cost of a claim.
mod origin_as_numbers {
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use crate::resolution::Origin;
    use crate::types::{ChildId, Stamp};

    #[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
    pub(super) fn serialize<S: Serializer>(
        origin: &Option<Origin>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let numbers = origin.map(|Origin { stamp, id }| {
            let id = u128::from_be_bytes(id.to_bytes());
            (stamp, (id >> 64) as u64, id as u64)
        });
        numbers.serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        from: D,
    ) -> Result<Option<Origin>, D::Error> {
        Ok(Option::<(Stamp, u64, u64)>::deserialize(from)?.map(|(stamp, high, low)| {
            let id = u128::from(high) << 64 | u128::from(low);
            Origin { stamp, id: ChildId::from_bytes(id.to_be_bytes()) }
        }))
    }
}

impl RankInputs {
    pub(crate) fn unsupervised(number: u64, stamp: Stamp, precedence: Precedence) -> Self {
        Self {
            number,
            stamp,
            origin: None,
            takeovers: 0,
            fencing_token: None,
            moves: 0,
            precedence,
            standing: Standing::default(),
        }
    }

    /// Returns `Less` if this copy of a child wins against `other`. The members are theirs.
    pub(crate) fn compare_copy(
        &self,
        rule: &Rule,
        (ours, theirs): (&MemberId, &MemberId),
        other: &Self,
    ) -> Ordering {
        rule.compare_copies(
            (&self.rank(ours), self.standing),
            (&other.rank(theirs), other.standing),
        )
    }

    pub(crate) fn rank(&self, member_id: &MemberId) -> Rank {
        let &Self { number, stamp, takeovers, fencing_token, moves, .. } = self;
        let process = ProcessId { member_id: member_id.clone(), number };
        let plain = Rank::new(process, stamp);
        let origin = self.origin.unwrap_or(plain.origin);
        Rank {
            origin,
            takeovers,
            fencing_token,
            moves,
            precedence: self.precedence.clone(),
            ..plain
        }
    }
}

/// The specification of a child, written by the member that received the start request.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct SpecEntry {
    /// The stamp of the creator's previous generation, of any child.
    pub(crate) previous: Option<Stamp>,
    /// When a request last changed this entry; zero if none has. If journals have different entries
    /// for one generation, the highest revision counts.
    pub(crate) revision: Stamp,
    pub(crate) spec: ChildSpec,
    /// The generation of `spec.parent` with which the child ends.
    pub(crate) parent_generation: Option<Generation>,
    /// The mode that the supervisor had when the child was created.
    pub(crate) mode: Mode,
    /// The stamp of the latest [`EndedEntry`] that a process of this generation has outlived; zero
    /// if there is none. Such an end, and each earlier one, does not apply to the generation.
    pub(crate) outlived: Stamp,
    pub(crate) preference: Option<Preference>,
}

/// The node to which an operator has moved a child. The child runs there whenever it can.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Preference {
    pub(crate) node: NodeId,
    /// When the operator asked. An earlier claim on another node must move, even that of a pinned
    /// child. A later one is the result of a failover or a leave, and only rebalancing moves it.
    pub(crate) stamp: Stamp,
    /// The epoch of the run that must move. A node that has not heard of that run yet would take
    /// the child for unclaimed, so the preference does not count there.
    pub(crate) epoch: u64,
}

impl SpecEntry {
    /// Returns the first revision of a child without a parent, in the default mode.
    pub(crate) fn new(spec: ChildSpec) -> Self {
        Self {
            previous: None,
            revision: Stamp::default(),
            spec,
            parent_generation: None,
            mode: Mode::default(),
            outlived: Stamp::default(),
            preference: None,
        }
    }

    /// Decodes only the name and the arguments of a valid entry.
    pub(crate) fn name_and_args(bytes: &[u8]) -> (Option<Name>, &[u8]) {
        /// The format, the two stamps, and the first fields of a [`ChildSpec`].
        type Prefix<'a> =
            (u8, Option<Stamp>, Stamp, &'a [u8], &'a [u8], Restart, Duration, Option<Name>);
        let (.., args, _, _, name): Prefix<'_> =
            codec::borrow_prefix(bytes).expect("a valid entry");
        (name, args)
    }

    /// Decodes only the field `previous` of a valid entry.
    pub(crate) fn previous(bytes: &[u8]) -> Option<Stamp> {
        codec::decode_prefix::<(u8, Option<Stamp>)>(bytes).expect("a valid entry").1
    }
}

/// Records the end of one [`Generation`].
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) struct EndedEntry {
    pub(crate) stamp: Stamp,
    pub(crate) outcome: ChildOutcome,
    /// The child's started process at the time the generation ended, as far as the writer knew. It
    /// is recorded here because deltas omit overwritten entries, so a peer may never see the claim
    /// of a short-lived process.
    pub(crate) process: Option<ProcessId>,
    /// [`SpecEntry::previous`] of the generation.
    pub(crate) previous: Option<Stamp>,
}

impl EndedEntry {
    /// Returns whether this record ends every process that `other` ends. A final end beats all
    /// others. Of those, a later one beats an earlier one, which a process may have outlived.
    pub(crate) fn implies(&self, other: &Self) -> bool {
        self.outcome.is_final() || !other.outcome.is_final() && other.stamp <= self.stamp
    }
}

/// A record of a merge: the process that won a conflict has merged the state of the losing process.
/// The winner's node writes the record, and the loser's node reads it as an acknowledgement.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct MergedEntry {
    pub(crate) winner: u64,
    /// The sequence number of the conflict, assigned by the node of the losing process. The number
    /// is needed because a losing process can resume, and then lose another conflict.
    pub(crate) round: u64,
    pub(crate) outcome: ConflictOutcome,
}

/// What has become of the state of a process that lost a conflict.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ConflictOutcome {
    /// The winner has merged the state.
    Merged,
    /// The state is lost, because the winner has no merge function or cannot decode it. The
    /// winner's node also reports [`Event::StateLost`](crate::Event::StateLost).
    Discarded,
    /// The loser has handed over no state.
    NoState,
}

/// Identifies a handover by the incarnation that first wrote it, and the number in its key.
pub(crate) type HandoverId = (MemberKey, u64);

/// What a released claim leaves for the next process of its child. The entry stays until a later
/// claim includes it. Only the child's next node needs the state, so the state is not replicated.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct HandoverEntry {
    /// The generation of the child that the process ran.
    pub(crate) generation: Generation,
    /// The member that ran the process.
    pub(crate) runner: MemberKey,
    /// The rank of the process. Its fencing token is that of the lease under which it last ran.
    pub(crate) rank_inputs: RankInputs,
    /// The highest epoch of the child that the member knew.
    pub(crate) epoch: u64,
    /// [`ClaimEntry::crashes`] of the claim.
    pub(crate) crashes: u32,
    /// When the claim was released.
    pub(crate) stamp: Stamp,
    /// Why the claim was released.
    pub(crate) reason: DeletionReason,
    /// The length of the state that the writer holds, if it holds one.
    pub(crate) bytes: Option<u64>,
    /// Whether a process has changed data that it only caches, so that another copy is outdated.
    pub(crate) has_written_through: bool,
    /// The earlier handovers that the claim included. This one supersedes them.
    #[serde(deserialize_with = "includes")]
    pub(crate) includes: ThinList<HandoverId>,
    /// Set if the writer took the state over from another member before any process read it. Has
    /// the id of the handover, and how often the state has changed hands.
    pub(crate) held: Option<(HandoverId, u32)>,
}

/// The value under a [`Key::KeptName`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeptNameEntry {
    /// The generation of the child that the process ran.
    pub(crate) generation: Generation,
    /// When the process ended. Only the names of the child's latest process pass to the next one.
    pub(crate) stamp: Stamp,
    /// How many names and groups the process has taken for itself, which tells when all have
    /// arrived.
    pub(crate) count: u64,
    /// Whether this entry was given to the child. It then only holds the place, because the next
    /// process reads the shared entry.
    pub(crate) is_given: bool,
}

/// A journal entry that names the member that must run a child. A node writes this entry when the
/// child's placement strategy chooses a member other than that node. The target node of a move also
/// writes this entry if it cannot fetch the child's state. The entry then assigns the child to
/// another member.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct AssignedEntry {
    /// The time at which the member `to` was chosen to run the child. If a child has more than one
    /// `AssignedEntry`, the latest one wins.
    pub(crate) stamp: Stamp,
    /// The chosen member, or why the strategy could not choose.
    pub(crate) to: Result<NodeId, StrategyFailure>,
}

/// The error of a placement strategy. It is written to the journal, because the start request may
/// be waiting on another node.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct StrategyFailure {
    /// The generation that could not be placed. A later generation may use a different strategy.
    pub(crate) generation: Generation,
    pub(crate) reason: String,
}

/// Why a node no longer restarts a child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct GivenUpEntry {
    /// The generation of the child that has failed.
    pub(crate) generation: Generation,
    /// The incarnation on which the child has failed. The entry counts only while it is up.
    pub(crate) incarnation: Incarnation,
    pub(crate) failures: u32,
    /// The error message of the child's last failure.
    pub(crate) reason: String,
}

/// The eviction of a node by an operator.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct EvictionEntry {
    /// The latest evicted incarnation. All earlier incarnations of the node are evicted too.
    pub(crate) incarnation: Incarnation,
    /// If `true`, the other members immediately treat the node as stopped. If `false`, they wait
    /// until the node has left the cluster or is down.
    pub(crate) at_once: bool,
}

/// Why a journal entry, such as a name or a claim on a child, is no longer valid. The tombstone of
/// a deleted entry stores the reason as the index of its variant.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum DeletionReason {
    /// The process or child of the entry has ended or restarted, or the entry is no longer needed.
    /// This variant also stands for an unknown reason: the entry's tombstone was dropped before
    /// this node received it.
    Ended,
    /// A request removed the name or the group membership.
    Unregistered,
    /// The process lost a conflict with another process for the same name or child.
    LostConflict,
    /// The child was moved to another member by rebalancing.
    Moved,
    /// The node left.
    Left,
    /// The child exceeded its restart budget on this node.
    GivenUp,
    /// The node withdrew its claim on the child before a process started. Usually, either too few
    /// voters granted the lease, or the state of a moving child did not arrive.
    Ungranted,
    /// The lease of the process expired.
    LeaseExpired,
    /// The node lacks the quorum to run the child.
    NoQuorum,
    /// The node that wrote the entry is down, has stopped, or runs as a new incarnation. That node
    /// never deleted the entry, but the entry is no longer valid.
    NodeLost,
}

impl DeletionReason {
    pub(crate) const fn byte(self) -> u8 {
        self as u8
    }

    /// Decodes a reason. An unknown byte is treated as [`Ended`](Self::Ended).
    pub(crate) fn of(byte: u8) -> Self {
        codec::decode(&[byte]).unwrap_or(Self::Ended)
    }
}

/// The description of a member, which the member writes into its own journal.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberEntry {
    pub(crate) address: Address,
    #[serde(deserialize_with = "truncated::<_, _, KINDS_MAX>")]
    pub(crate) kinds: Vec<String>,
    /// The version of the code of each kind, unless it is 1.
    #[serde(deserialize_with = "truncated::<_, _, KINDS_MAX>")]
    pub(crate) versions: Vec<(String, u32)>,
    #[serde(deserialize_with = "truncated::<_, _, METHODS_MAX>")]
    pub(crate) methods: Vec<MethodHash>,
    pub(crate) presence: MemberPhase,
    pub(crate) role: Role,
    pub(crate) labels: Labels,
    /// Whether the member runs its maximum number of children.
    pub(crate) is_full: bool,
    /// That maximum, if the member has one.
    pub(crate) max_children: Option<u64>,
    /// The names of the user-defined placement strategies in the member's `Config::strategies`.
    #[serde(deserialize_with = "truncated::<_, _, STRATEGIES_MAX>")]
    pub(crate) strategies: Vec<String>,
    pub(crate) weight: Weight,
    /// Whether the member can reach a majority of the voters.
    pub(crate) can_lease: bool,
    /// The kinds for which the member is not fit.
    #[serde(deserialize_with = "truncated::<_, _, KINDS_MAX>")]
    pub(crate) fitness: Vec<(String, Fitness)>,
    /// The modes of the member's supervisors, and the voters with which it has started.
    pub(crate) settings: SharedSettings,
    #[serde(deserialize_with = "truncated::<_, _, NAMESPACES_MAX>")]
    pub(crate) namespaces: Vec<(Namespace, String)>,
}

impl MemberEntry {
    pub(crate) fn fitness_for(&self, kind: &str) -> Fitness {
        Fitness::find(&self.fitness, kind)
    }

    /// Returns `None` if the member has no code for `kind`.
    pub(crate) fn version_of(&self, kind: &str) -> Option<u32> {
        let version =
            self.versions.iter().find(|(name, _)| name == kind).map_or(1, |(_, version)| *version);
        self.kinds.iter().any(|name| name == kind).then_some(version)
    }
}

/// Stands for a method of a kind. The names would make a member's entry several times as large.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct MethodHash([u8; 4]);

impl MethodHash {
    pub(crate) fn of(kind: &str, method: &str) -> Self {
        let hash = hash64_seeded(method.as_bytes(), hash64(kind.as_bytes()));
        Self((hash as u32).to_be_bytes())
    }
}

/// Whether a member is joining, staying or leaving.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum MemberPhase {
    /// The member has joined, and is not leaving.
    Active,
    /// The member hands over its children, and then leaves.
    Leaving,
    /// The member has left for good.
    Left,
    /// The member is still copying the journals of the other members, and cannot run children yet.
    #[default]
    Bootstrapping,
}

#[cfg(test)]
mod tests;
