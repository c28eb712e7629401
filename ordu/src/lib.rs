//! A distributed supervisor and a distributed registry for any Rust program.
//!
//! * A [`Node`] is one member of a cluster. [`Node::builder`] configures and starts a node.
//! * A [`Supervisor`] keeps children running somewhere in the cluster. Each child runs a
//!   [`Process`], an async task with a mailbox.
//! * A [`Registry`] finds processes by name on any node.
//! * [`Groups`] publish messages to all processes that share a name.
//! * [`Node::health`] and [`Node::stats`] show how a node is doing.
//!
//! If a node leaves, its children continue on other nodes with their [state](Process::state). If a
//! node fails, other nodes restart its children, from [`Copies`] of their state if they have any. A
//! [`Mode`] defines what happens to children and names when the network splits. If two processes
//! claim the same child or name, a [conflict rule](NodeBuilder::conflict_rule) decides which
//! process continues.
//!
//! ```
//! use std::net::Ipv4Addr;
//! use std::time::Duration;
//!
//! use ordu::{ChildSpec, Context, Node, Process, Replicas, Secret, StartError};
//!
//! struct Cart(u64);
//!
//! impl Process for Cart {
//!     const KIND: &'static str = "cart";
//!     type Args = u64;
//!     type Message = u64;
//!     type Reply = u64;
//!
//!     async fn start(items: u64, _: &mut Context<Self>) -> Result<Self, StartError> {
//!         Ok(Self(items))
//!     }
//!
//!     async fn handle(&mut self, more: u64, _: &mut Context<Self>) -> u64 {
//!         self.0 += more;
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // In production, use Secret::from_env("SHOP_SECRET")?.
//! let secret = Secret::from_bytes(*b"correct horse battery staple, 32")?;
//! let loopback = (Ipv4Addr::LOCALHOST, 0);
//! let a = Node::builder("a").cluster("shop").kind::<Cart>().secret(secret.clone());
//! let a = a.listen(loopback).start().await?;
//! let b = Node::builder("b").cluster("shop").kind::<Cart>().secret(secret);
//! let b = b.listen(loopback).seeds([a.local_addr()]).start().await?;
//! b.wait_ready().await?;
//!
//! // The subscription returns a snapshot of all names, and then every change.
//! let mut names = b.registry("default").subscribe()?;
//! let cart = ChildSpec::new::<Cart>(&40).named("cart/7");
//! let cart = a.supervisor("default").start_child(cart).await?;
//!
//! b.wait_converged().await?;
//! let total = b.registry("default").call::<Cart>("cart/7", &2);
//! assert_eq!(total.timeout(Duration::from_secs(1)).await?, 42);
//!
//! let alias = a.registry("default").register("alias/7", cart.process());
//! alias.replicated(Replicas::All).await?;
//! let found = b.registry("default").lookup("alias/7").expect("all members hold it");
//! assert_eq!(found.process, cart.process());
//! println!("{:?}", names.next().await);
//!
//! a.leave().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Architecture
//!
//! Each node has a state machine ([`ordu_core::Node`]), which handles requests of users, messages
//! of peers and events of processes, one at a time. The task that makes a request runs the state
//! machine itself, unless another task does so at that moment. A background task fires timers, and
//! sends changes to the other nodes. By default, this task has a thread of its own. If processes
//! block all threads of the runtime, the node stays a member. Calls to its processes wait, and so
//! do new children that belong on this node.
//!
//! Synchronous methods read a local view of the cluster, which the state machine updates.
//! [`Registry::lookup`] takes no lock. Other methods, such as [`Supervisor::children`] and
//! [`Node::members`], lock the view, and block the state machine while they read.
//!
//! Most asynchronous methods return an [`Operation`], which ends within its timeout with a result
//! or a typed error. [`RequestError`] contains the errors that are common to all operations.
//!
//! A [`Runtime`] provides the clock and the tasks. A [`Transport`] provides the sessions between
//! nodes. By default, nodes use tokio and TCP.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests run on tokio"))]

mod ask;
mod blocking;
mod builder;
mod call;
mod context;
mod copies;
mod counters;
mod credentials;
mod current;
mod discovery;
mod disk;
mod drain;
mod effects;
mod engine;
mod events;
#[cfg(feature = "flight")]
mod flight;
#[cfg(not(feature = "flight"))]
#[path = "no_flight.rs"]
mod flight;
mod groups;
mod health;
mod inspect;
mod kind;
mod later;
mod lifecycle;
mod links;
mod locks;
mod log;
mod machine;
mod membership;
mod monitor;
mod node;
mod open_calls;
mod operation;
mod panics;
mod problem;
mod process;
mod recipient;
mod registry;
mod request;
mod runner;
mod scopes;
mod spans;
mod spawn;
mod state;
mod stats;
mod store;
mod supervisor;
mod symptoms;
#[cfg(test)]
mod testing;
mod timeouts;
mod transport_events;
mod typed_message;
mod upgrade;
mod view;
mod waits;
mod watchdog;

/// Where children run: strategies, requirements, weights and moves.
pub mod placement {
    pub use ordu_core::placement::{
        Candidate, Choice, Cordon, CordonView, Exclusion, Move, MovePlan, Placement,
        PlacementStrategy, Rebalance, Requirement, Weight,
    };
}

#[cfg(feature = "flight")]
pub use ordu_core::flight::Payloads;
pub use ordu_core::messages::{EndReason, TraceContext};
pub use ordu_core::transport::{BoxFuture, Runtime, Transport};
pub use ordu_core::{
    Address, Blob, BootstrapProgress, Budget, CallError, CandidateView, CausalToken,
    ChangeVotersError, ChildError, ChildId, ChildMove, ChildView, ClaimView, Config, ConfigError,
    Conflict, ConflictRule, Contender, Copies, CopyError, CopyTrigger, Delay, DeletionReason,
    Event, EvictError, ExitReason, Explanation, FencingToken, GivenUp, Holder, IdError,
    Incarnation, LabelError, Labels, LeaveError, LinkView, MemberId, MemberStatus, MemberView,
    Mode, Name, NameConflict, NameError, NameHolder, NodeId, Origin, Outcome, Precedence,
    ProcessId, Published, Quarantined, Quorum, QuorumView, Rank, Replicas, RequestError, Restart,
    Role, Rule, Scope, Stamp, StartChildError, StartReason, StateLoss, StopReason, Time,
    UnknownRegistry, VoterRecordError, VoterSet, Voters, VotersError, WaitError, WallTime,
    WriteError,
};
pub use ordu_core::{CallFailure, ClaimKey, Link};

pub use ordu_transport_tcp::{Credentials, CredentialsError, Secret, SecretError};

pub use crate::ask::{AnyReply, Returns};
pub use crate::builder::{NodeBuilder, StartNodeError, SupervisorConfig};
pub use crate::call::{Call, CallSettings, SendMessage, SendSettings};
pub use crate::context::{Clock, Context};
pub use crate::counters::{Histogram, MachineStats, Totals, Traffic};
pub use crate::credentials::{CredentialFiles, SetCredentialsError};
#[cfg(feature = "dns")]
pub use crate::discovery::DnsSeeds;
pub use crate::discovery::{DiscoverError, Discovery, SeedFile};
pub use crate::disk::StoreError;
pub use crate::drain::DrainError;
pub use crate::events::{Events, Missed};
#[cfg(feature = "flight")]
pub use crate::flight::{DumpFlightError, FlightRecorder};
pub use crate::groups::{GroupMember, Groups, JoinGroup};
pub use crate::health::Health;
pub use crate::inspect::Inspection;
pub use crate::kind::Replaces;
pub use crate::later::{PendingReply, Timer};
pub use crate::membership::{Evict, ExitError};
pub use crate::monitor::ProcessEnd;
pub use crate::node::Node;
pub use crate::node::instance::inspection::NoState;
pub use crate::node::instance::{Incoming, Request};
pub use crate::operation::{Operation, Write};
pub use crate::problem::{Problem, Seed, SeedFailure};
pub use crate::process::{Messages, Process, StartError, Termination};
pub use crate::recipient::Recipient;
pub use crate::registry::{NameEvent, Register, Registry, Select, Subscription, ValueChange};
pub use crate::spawn::Spawn;
pub use crate::state::{SavedState, State, WrongType};
pub use crate::stats::{ChildCounts, Metric, MetricKind, MetricUnit, ProcessStats, Sample, Stats};
pub use crate::store::{FileStore, RecordStore};
pub use crate::supervisor::{Child, ChildSpec, PlanMoves, StartChild, Supervisor};
pub use crate::waits::{ReadyError, StopError};
pub use crate::watchdog::OnLeaseExpiry;
