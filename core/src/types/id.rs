//! The ids of nodes, incarnations, processes and children, and the addresses of nodes.

use alloc::string::String;
use alloc::sync::Arc;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};
use core::{fmt, ptr};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::types::clock::Stamp;
use crate::types::hash::{identity, identity64};
use crate::types::limits::NODE_ID_BYTES_MAX;
use crate::types::name::Name;

/// Compares like [`str::cmp`], but without a call of `memcmp`, which is slow for short texts.
#[inline]
fn compare_short(a: &str, b: &str) -> Ordering {
    if ptr::eq(a, b) {
        return Ordering::Equal;
    }
    let a = a.as_bytes();
    let b = b.as_bytes();
    let mut at = 0;
    while at < a.len() && at < b.len() {
        if a[at] != b[at] {
            return a[at].cmp(&b[at]);
        }
        at += 1;
    }
    a.len().cmp(&b.len())
}

/// Defines a type for short texts without control characters. Clones of a value share its text.
macro_rules! short_text {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Eq, Serialize)]
        #[serde(transparent)]
        pub struct $name(Arc<str>);

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare_short(&self.0, &other.0)
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $name {
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                self.0.len() == other.0.len() && self.cmp(other).is_eq()
            }
        }

        impl Hash for $name {
            fn hash<H: Hasher>(&self, state: &mut H) {
                self.0.hash(state);
            }
        }

        impl $name {
            /// Creates the value from `text`.
            ///
            /// # Errors
            ///
            /// Fails if `text` is empty, has more than 255 bytes, or contains control characters.
            pub fn new(text: impl Into<String>) -> Result<Self, IdError> {
                let text = text.into();
                check_text($what, &text, NODE_ID_BYTES_MAX)?;
                Ok(Self(Arc::from(text)))
            }

            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl From<$name> for String {
            fn from(text: $name) -> Self {
                Self::from(text.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::new(String::deserialize(deserializer)?).map_err(D::Error::custom)
            }
        }
    };
}

short_text! {
    /// The stable name of a node, chosen by its operator.
    ///
    /// The name stays the same when the node restarts or changes its address. An [`Incarnation`]
    /// identifies one run of the node.
    NodeId, "node id"
}

short_text! {
    /// The address at which a node listens, in the format of its transport. The address does not
    /// identify the node.
    Address, "address"
}

/// One run of a node. A run ends when the node stops, or when the node has to rejoin the cluster as
/// a new incarnation. Later incarnations of a node compare greater.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
pub struct Incarnation {
    /// The sequence number of the incarnation. A joining node chooses a counter above the highest
    /// one that it is known to have used. If it cannot ask all its seeds, it takes the seconds of
    /// its wall clock instead. The counter is 0 if the node has not joined.
    pub counter: u64,
    /// A random number that distinguishes incarnations with the same counter.
    pub nonce: u64,
}

impl Incarnation {
    /// The incarnation that a node sends in its messages before it has joined.
    pub const NONE: Self = Self { counter: 0, nonce: 0 };
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:04x}", self.counter, self.nonce & 0xffff)
    }
}

/// The id of a member: the node and its incarnation.
///
/// Member ids are ordered by node, then by incarnation. Clones of a member id share memory.
#[derive(Clone, Eq, Hash, PartialEq)]
pub struct MemberId(Arc<MemberIdData>);

impl Ord for MemberId {
    /// Most equal ids are clones, which need no comparison of their texts.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
    }
}

impl PartialOrd for MemberId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Eq, Hash, Ord, PartialEq, PartialOrd)]
struct MemberIdData {
    node: NodeId,
    incarnation: Incarnation,
    /// A hash of the node and the incarnation.
    key: MemberKey,
}

impl MemberId {
    /// Returns the id of the given incarnation of `node`.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        let counter = incarnation.counter.to_le_bytes();
        let nonce = incarnation.nonce.to_le_bytes();
        let key = identity64("replica", &[&counter, &nonce, node.as_str().as_bytes()]);
        Self(Arc::new(MemberIdData { node, incarnation, key: MemberKey(key) }))
    }

    /// Returns the id of the node.
    pub fn node(&self) -> &NodeId {
        &self.0.node
    }

    /// Returns the incarnation of the node.
    pub fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    /// Returns a 64-bit hash of the id. Heartbeats use this short form to refer to members.
    pub fn key(&self) -> MemberKey {
        self.0.key
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.node(), self.incarnation())
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.node(), self.incarnation()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MemberId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (node, incarnation) = Deserialize::deserialize(deserializer)?;
        Ok(Self::new(node, incarnation))
    }
}

/// The short form of a [`MemberId`], for messages that refer to many members. The receiver looks up
/// the full id among the members that it knows.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct MemberKey(pub u64);

/// The id of a process. A restarted process gets a new id.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct ProcessId {
    /// The incarnation of the node that runs the process.
    pub member_id: MemberId,
    /// The number of the process on its node. Each new process gets a higher number, even if the
    /// node has rejoined with a new incarnation.
    pub number: u64,
}

impl ProcessId {
    /// Returns the node that runs the process.
    pub fn node(&self) -> &NodeId {
        self.member_id.node()
    }
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.member_id, self.number)
    }
}

/// The id of a registry, of a supervisor, or of a namespace for process groups. Equal names in
/// different scopes do not conflict.
///
/// A scope is the hash of the name of the registry, supervisor or namespace. All nodes therefore
/// compute the same scope from the same name.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Scope(u64);

impl Scope {
    /// Returns the scope of the registry or supervisor `name`.
    pub fn named(name: &str) -> Self {
        Self(identity64("scope", &[name.as_bytes()]))
    }

    /// Returns the scope as bytes, for keys and hashes.
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    /// Creates a scope from the bytes that [`Scope::to_bytes`] returns.
    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_be_bytes(bytes))
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{:08x}", self.0 >> 32)
    }
}

/// The id of a child, which stays the same through all restarts, moves and failovers.
///
/// The id is the 128-bit BLAKE2s hash of the child's name, or else of the start request. It is
/// unique within a supervisor. The hash is collision-resistant, so names may come from untrusted
/// users.
#[derive(Clone, Copy, Eq, PartialEq, Serialize, Deserialize)]
pub struct ChildId([u8; 16]);

impl Ord for ChildId {
    /// Orders ids by their bytes. To compare them as one number is quicker than `memcmp`.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for ChildId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for ChildId {
    /// Hashes only half of the id. The id is already a hash, so 64 of its bits are enough.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u128::from_be_bytes(self.0) as u64);
    }
}

impl ChildId {
    /// Returns the id of a child without a name. `origin` is the member that received the start
    /// request. `counter` is the number that `origin` gave the request. `stamp` is the time of the
    /// request.
    pub fn of(origin: &MemberId, counter: u64, stamp: Stamp) -> Self {
        let incarnation = origin.incarnation();
        let numbers = [incarnation.counter, incarnation.nonce, counter, stamp.as_u64()];
        let numbers = numbers.map(u64::to_le_bytes);
        let node = origin.node().as_str().as_bytes();
        Self(identity("request", &[numbers.as_flattened(), node]))
    }

    /// Returns the id of the child that has this name in its supervisor.
    pub fn of_name(name: &Name) -> Self {
        Self(identity("name", &[name.as_bytes()]))
    }

    /// Returns the id as bytes, for keys and hashes.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    /// Creates an id from the bytes that [`ChildId::to_bytes`] returns.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for ChildId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ChildId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// One creation of a child, which lasts through all restarts, moves and failovers.
///
/// A named child that is created again keeps its [`ChildId`], and begins another generation.
/// Generations are ordered by their creator, and then by their time.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
pub struct Generation {
    creator: u64,
    stamp: Stamp,
}

impl Generation {
    /// Returns the generation that `creator` has created at the time `stamp`.
    pub const fn new(creator: MemberKey, stamp: Stamp) -> Self {
        Self { creator: creator.0, stamp }
    }

    /// Returns the member that accepted the start request.
    pub const fn creator(self) -> MemberKey {
        MemberKey(self.creator)
    }

    /// Returns the time of the start request, on the clock of the creator.
    pub const fn stamp(self) -> Stamp {
        self.stamp
    }
}

/// Why an id, an address, a label or a `Precedence` is invalid.
///
/// A field `what` is the kind of the value, such as "node id".
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum IdError {
    /// The value is empty.
    #[error("{what} is empty")]
    Empty {
        /// What the value stands for, in words.
        what: &'static str,
    },
    /// The value is too long.
    #[error("{what} of {bytes} bytes exceeds the limit of {max}")]
    TooLong {
        /// What the value stands for, in words.
        what: &'static str,
        /// The length of the value.
        bytes: usize,
        /// The greatest valid length, in bytes.
        max: usize,
    },
    /// The value contains a control character, which would garble logs. Remove the character.
    #[error("{what} contains a control character")]
    ControlCharacter {
        /// What the value stands for, in words.
        what: &'static str,
    },
}

/// Checks that `text` has 1 to `max` bytes and no control characters. `what` names the text in
/// errors.
pub(crate) fn check_text(what: &'static str, text: &str, max: usize) -> Result<(), IdError> {
    if text.is_empty() {
        return Err(IdError::Empty { what });
    }
    if max < text.len() {
        return Err(IdError::TooLong { what, bytes: text.len(), max });
    }
    if text.chars().any(char::is_control) {
        return Err(IdError::ControlCharacter { what });
    }
    Ok(())
}

/// Identifies a child by its supervisor and its id.
pub(crate) type ChildKey = (Scope, ChildId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_order_by_node_then_incarnation() {
        let ids = ["a", "ab", "b", "n1", "n10", "é", "\u{10ffff}"].map(|node| {
            let id = |incarnation| MemberId::new(NodeId::new(node).unwrap(), incarnation);
            [(1, 1), (1, 2), (2, 1)].map(|(counter, nonce)| id(Incarnation { counter, nonce }))
        });
        for (i, a) in ids.as_flattened().iter().enumerate() {
            for (j, b) in ids.as_flattened().iter().enumerate() {
                assert_eq!((a.cmp(b), a == b, a.key() == b.key()), (i.cmp(&j), i == j, i == j));
            }
        }
    }
}
