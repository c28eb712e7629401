//! The sans-IO state machine of Ordu's distributed supervisor and registry.
//!
//! This crate is `no_std`, so that it cannot use a clock, a socket, a thread, or a map with a
//! random iteration order.
//!
//! # A node in your own runtime
//!
//! Begin with [`driver`]. A [`Driver`](driver::Driver) is a whole node, and needs only clocks, byte
//! streams and processes from you. [`Node`] is the state machine inside it.
//!
//! Such a node speaks the same protocol as those of the crate `ordu`, and can join their cluster.
//! The feature `secret` encrypts its connections with a shared secret, and `tls` with certificates.
//!
//! # Four parts that stand alone
//!
//! A [`Node`] runs these modules, and each of them also works without one.
//!
//! | module | answers | begin with |
//! |---|---|---|
//! | [`crdt`] | What do replicas show after they merge their writes? | [`crdt::SharedEntry`] |
//! | [`ring`] | Which member owns a key? | [`ring::Ring`] |
//! | [`quorum`] | Which side of a network partition may continue? | [`quorum::Quorum`] |
//! | [`resolution`] | Which of several processes keeps a name? | [`resolution::Rule`] |
//!
//! Each has a module `laws`, with functions that check its promises on given values. The feature
//! `proptest` adds a module `strategies`, which generates such values.
//!
//! If you need only these parts, for example to test a conflict rule, set `default-features =
//! false`. That leaves out the feature `node`, which takes most of the compile time.

#![no_std]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Numbers from peers can have any value, so this lint forbids arithmetic that could overflow.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]
#![cfg_attr(
    not(feature = "node"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the node uses some helpers")
)]

extern crate alloc;
#[cfg(any(test, feature = "std"))]
extern crate std;

#[cfg(feature = "node")]
mod api;
#[cfg(feature = "node")]
mod claims;
mod codec;
#[cfg(feature = "node")]
mod conflicts;
#[cfg(feature = "node")]
mod connection;
pub mod crdt;
#[cfg(feature = "node")]
pub mod driver;
#[cfg(feature = "node")]
mod effect;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "node")]
mod leases;
#[cfg(feature = "node")]
mod membership;
#[cfg(feature = "node")]
pub mod messages;
#[cfg(feature = "node")]
mod node;
#[cfg(feature = "node")]
pub mod placement;
pub mod quorum;
#[cfg(feature = "node")]
mod registry;
#[cfg(feature = "node")]
mod relay;
#[cfg(feature = "node")]
#[allow(unreachable_pub, reason = "internal state machine, used only by `Node`")]
mod replication;
pub mod resolution;
pub mod ring;
mod spec;
#[cfg(feature = "node")]
mod supervisor;
mod testing;
mod types;
#[cfg(feature = "node")]
pub mod wire;

#[cfg(feature = "node")]
pub use crate::api::{
    BootstrapProgress, CallError, CallId, CandidateView, ChangeVotersError, ChildError, ChildMove,
    ChildView, ClaimView, Command, Config, ConfigError, Conflict, Event, EvictError, ExitReason,
    Explanation, Failing, GivenUp, Holder, Input, JoinError, JoinFailure, Lease, LeaveError,
    LinkView, MemberStatus, MemberView, NameConflict, Obligation, Output, ProcessEvent,
    ProcessNote, Published, Quarantined, Replicas, Reply, RequestError, Start, StartChildError,
    StartDelay, StartReason, StartedChild, StateLoss, StopReason, Target, ViewChange, WaitError,
    WriteError, transport,
};
#[cfg(feature = "secret")]
pub use crate::connection::crypto::credentials::Credentials;
#[cfg(feature = "secret")]
pub use crate::connection::crypto::error::CredentialsError;
#[cfg(feature = "secret")]
pub use crate::connection::crypto::secret::{Secret, SecretError};
pub use crate::crdt::token::CausalToken;
#[cfg(feature = "node")]
pub use crate::node::{Node, TimerKind};
pub use crate::quorum::mode::{Mode, SharedSettings};
pub use crate::quorum::state::QuorumView;
pub use crate::spec::{
    Budget, ChildOutcome, ChildSpec, FencingToken, Restart, VoterChange, VoterRecord,
    VoterRecordError, VoterSet, VoterStore, Voters, VotersError,
};
pub use crate::types::{
    Address, Backoff, Blob, ChildId, Generation, IdError, Incarnation, LabelError, Labels,
    LawViolation, MemberId, MemberKey, Name, NameError, Namespace, NodeId, ProcessId, Role, Scope,
    Stamp, Time, WallTime, limits,
};
#[cfg(feature = "node")]
pub use crate::wire::entry::{ConflictOutcome, DeletionReason};
#[cfg(feature = "node")]
#[doc(inline)]
pub use crate::wire::message::{CallFailure, ClaimKey, Envelope, LinkStatus};
