//! Tests your Ordu processes in a simulated cluster, in an ordinary `#[test]`.
//!
//! A [`Simulation`] runs the code that you ship on complete nodes, while it kills and freezes them,
//! and partitions their network. You script the faults, or let it draw them at random. Time is
//! virtual, so nothing waits for a real timeout. Each run follows from a seed, so a failure repeats
//! exactly.
//!
//! # Set up
//!
//! Add this crate to `[target.'cfg(madsim)'.dev-dependencies]`, with the feature `entities` if you
//! have any, and mark your simulations with `#[cfg(madsim)]`. It needs Linux or macOS, and two
//! compiler flags. Give those only to the command that runs simulations, because they change what
//! some libraries do. Ordu's guide shows how to make that an alias, `cargo simulate`.
//!
//! ```sh
//! RUSTFLAGS="--cfg madsim --cfg tokio_unstable" cargo test
//! ```
//!
//! # A scripted partition
//!
//! A lobby runs on both sides of a partition, and its two copies merge afterwards:
//!
//! ```
//! use std::collections::BTreeSet;
//! use std::time::Duration;
//!
//! use ordu_sim::Simulation;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Lobby(BTreeSet<String>);
//!
//! #[ordu::child(kind = "lobby")]
//! impl Lobby {
//!     fn enter(&mut self, player: String) -> usize {
//!         self.0.insert(player);
//!         self.0.len()
//!     }
//!
//!     #[ordu(merge)]
//!     fn merge(&mut self, other: Self) {
//!         self.0.extend(other.0);
//!     }
//! }
//!
//! Simulation::new(3)
//!     .child::<Lobby>(|_| ())
//!     .script(async |cluster| {
//!         let [a, b, c] = cluster.nodes();
//!         let lobby = a.supervisor().ensure::<Lobby>("eu", ()).await?;
//!
//!         cluster.partition(&[&a], &[&b, &c]);
//!         cluster.sleep(Duration::from_secs(10)).await;
//!         lobby.enter("ann".into()).await?;
//!         b.supervisor().get::<Lobby>("eu").enter("bob".into()).await?;
//!         assert_eq!(cluster.running("eu").len(), 2);
//!
//!         cluster.heal();
//!         cluster.wait_converged().await;
//!         assert_eq!(lobby.enter("cy".into()).await?, 3);
//!         Ok(())
//!     })
//!     .seeds(3)
//!     .run();
//!
//! // The same builder draws random faults, while clients call the lobby from random machines.
//! Simulation::new(3)
//!     .child::<Lobby>(|_| ())
//!     .client(Duration::from_millis(500), async |client| {
//!         let lobby = client.node().supervisor().ensure::<Lobby>("eu", ()).await?;
//!         lobby.enter(client.id()).await?;
//!         Ok(())
//!     })
//!     .seeds(3)
//!     .run();
//! ```
//!
//! If a run fails, the simulation shrinks it to the few faults that matter. It prints their story
//! with a command that replays it, and draws a [timeline](Simulation::timeline). `ORDU_SEED`
//! selects a single seed, and `ORDU_SEED_FACTOR` multiplies their number.
//!
//! # What every simulation checks
//!
//! You don't need to write a model of your code. Unless you run it [without](Simulation::without)
//! one of them, a simulation has these expectations:
//!
//! * For children: [`effects_once`], [`lossless_merges`], [`at_most_one_per_side`] and
//!   [`children_recover`].
//! * For entities: [`effects_once`], [`linearizable`], [`exactly_once`], [`messages_arrive`] and
//!   [`jobs_end`].
//! * For all code: [`calls_recover`], [`streams_recover`], [`retries_back_off`] and
//!   [`deterministic`].
//!
//! It also fails if code panics or spins, if a node cannot decode a value, if a call reuses an id
//! or names a method that no longer exists, or if a turn or a job makes a write that Ordu rejects
//! as unsafe.
//!
//! None of these checks notices a child that loses its state in a crash, a race between a client's
//! read and its write, a timer that always fails, or an upgrade that computes a wrong state. Timers
//! that are due after the run never fire. To check your application's own rules, add [`always`] or
//! [`eventually`].
//!
//! # What is simulated
//!
//! Simulated code can use tokio's timers and tasks, the system clocks, and random numbers. On
//! Linux, it can also use tokio's TCP sockets, host names and `spawn_blocking`, so axum, reqwest
//! and tonic work unchanged, and never reach the real network. Add the other ends with
//! [`Simulation::server`] and [`Simulation::users`]. Replace a database with a [`Fake`].
//!
//! The nodes talk over the real TCP transport or the in-memory one; see [`Medium`]. Unlike your own
//! sockets, their sessions have no half-open connections, resets or backpressure. On TCP, a cut
//! link delays their data for up to ten seconds after the heal, and peers notice a killed machine
//! at once, even across a cut. All clocks run at one rate, and all links between nodes have the
//! same latency and loss.
//!
//! The module [`plan`] lists all faults. `embedding`, with the feature of that name, tests a shell
//! of your own around `ordu-core`.
//!
//! ## Your own sockets
//!
//! * A writer waits once 256 KiB are unread, and lost bytes are sent again after at most 6.4 s. As
//!   on Linux, an attempt to connect gives up after 127 s and a write after 15 minutes, and
//!   keepalives and `TCP_USER_TIMEOUT` work.
//! * A connection between nodes has the latency of their network. Any other adds 1 to 50 ms each
//!   way, and loopback 0.1 ms.
//! * Each machine has one IPv4 address and its own loopback. A listener can bind `[::]`. A host
//!   that no machine has is not found. Variables such as `HTTP_PROXY` are hidden.
//! * UDP, Unix sockets and blocking sockets fail the run. A library that makes system calls itself,
//!   such as `smol`, gets `PermissionDenied` for an IP socket.
//!
//! ## Tasks, clocks and signals
//!
//! * Blocking work runs in a fixed order and takes no virtual time, so it must not wait for a task,
//!   for other blocking work or for a timeout. Files are real, and all machines share them.
//! * A task fails the run if it yields 10,000 times in a row without waiting for anything. Code
//!   that never yields cannot be stopped, so after a real minute the simulator ends the test
//!   program.
//! * When a machine dies, the destructors of its `tokio::spawn` tasks run in an order that does not
//!   follow the seed. That matters only if they reach beyond the machine, for example through a
//!   [shared](Testbed::shared) channel.
//! * A simulated clock error affects only the wall time that Ordu reads, and not `SystemTime`.
//! * No signals arrive, so `leave_on_signal` waits until its node stops. If your code calls
//!   `tokio::signal` itself, Ctrl-C does not end the test program.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "embedding", feature = "entities")),
    allow(dead_code, reason = "some helpers serve only the optional features"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes those features")
)]

#[cfg(all(feature = "simulator", not(unix)))]
compile_error!(
    "`ordu-sim` needs Linux or macOS; on Windows, run the simulations in WSL, or move \
     `ordu-sim` to [target.'cfg(unix)'.dev-dependencies] and mark them with #[cfg(unix)]"
);

#[cfg(all(feature = "simulator", not(madsim), unix))]
compile_error!(
    "`ordu-sim` needs `--cfg madsim`; move it to [target.'cfg(madsim)'.dev-dependencies], and run \
     the simulations with RUSTFLAGS=\"--cfg madsim --cfg tokio_unstable\", or as the guide shows"
);

mod base;
#[cfg(all(feature = "embedding", madsim, unix))]
pub mod embedding;
#[cfg(all(feature = "simulator", madsim, unix))]
mod kit;
pub mod plan;
#[cfg(all(feature = "simulator", madsim, unix))]
mod shell;

pub use crate::base::host::{Host, N1, N2, N3, N4, N5};
pub use crate::base::network::topology::Topology;
pub use crate::base::network::{Network, Preset};
pub use crate::base::seeds::{SEED_BASE_VARIABLE, SEED_FACTOR_VARIABLE, SEED_VARIABLE, seeds};
pub use crate::base::verdict::{Class, Violation};
#[cfg(all(feature = "simulator", madsim, unix))]
pub use crate::kit::{
    ChildProcess, Client, Cluster, Counterexample, Expectation, Fake, FakeError, Moment, Outsider,
    RandomFault, Service, Simulation, Summary, Testbed, always, at_most_one, at_most_one_per_side,
    calls_recover, children_recover, consistent_views, deterministic, effects_once, equal,
    eventually, exactly_once, jobs_end, linearizable, lossless_merges, messages_arrive,
    retries_back_off, streams_recover,
};
pub use crate::plan::{Fault, ServiceCondition, StoreCondition};
#[cfg(all(feature = "simulator", madsim, unix))]
pub use crate::shell::Medium;
#[cfg(all(feature = "entities", madsim, unix))]
pub use crate::shell::{MemoryStorage, Storage};

/// What this crate shares with Ordu's own tests, and with `ordu-world`, the simulator of Ordu's
/// state machine. Any release can change these items.
#[doc(hidden)]
pub mod internal {
    pub use crate::base::host::pairs;
    pub use crate::base::locks::locked;
    pub use crate::base::message_order::MessageOrder;
    pub use crate::base::network::{Links, happens};
    pub use crate::base::panics::catch as catch_silently;
    pub use crate::base::seeds::replay_command;
    pub use crate::base::verdict::{Breach, CheckResult, compare};
    pub use crate::plan::dice::{around_zero, host_below, log_uniform, one_of, some_hosts};
    pub use crate::plan::episode::{Episodes, FaultKind, swarm};
    pub use crate::plan::interpreter::{Interpreter, Status, Tier};
    pub use crate::plan::references::{
        HostVisitor, PlanError, check_plan, renumber, retain_hosts_of,
    };
    pub use crate::plan::setup::{Ending, Fate, ZONE, ZONES, zone_label};
    pub use crate::plan::shrink::{FailedRun, Shrinkable, Simplification, shrink_with};
    pub use crate::plan::tuning::Tuning;
    #[cfg(all(feature = "simulator", madsim, unix))]
    pub use crate::shell::{
        BareCluster, Lab, Log, Machine, MadsimRuntime, replay, simulate, spawn,
    };
}
