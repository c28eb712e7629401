//! Tests your Ordu processes in a simulated cluster, in an ordinary `#[test]`.
//!
//! A [`Simulation`](kit::Simulation) runs the code that you ship on complete nodes, while it kills
//! and freezes them, and partitions their network. Time is virtual, so nothing waits for a real
//! timeout. Each run follows from a seed, so a failure repeats exactly.
//!
//! # Set up
//!
//! Add this crate as a development dependency, with the feature `entities` if you have any. It is
//! built on the crate `madsim`, which needs Linux or macOS, and a flag in `.cargo/config.toml`:
//!
//! ```toml
//! [build]
//! rustflags = ["--cfg", "madsim"]
//! ```
//!
//! # A first simulation
//!
//! This one has three nodes. About twice a second, a client calls a counter through one of them.
//!
//! ```
//! use std::time::Duration;
//!
//! use ordu_sim::kit::Simulation;
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! #[ordu::entity(kind = "counter")]
//! impl Counter {
//!     fn add(&mut self, more: u64) -> u64 {
//!         self.0 += more;
//!         self.0
//!     }
//! }
//!
//! Simulation::new(3)
//!     .entity::<Counter>(|_| ())
//!     .client(Duration::from_millis(500), async |client| {
//!         client.node().entity::<Counter>("7").add(client.below(10)).await?;
//!         Ok(())
//!     })
//!     .seeds(3)
//!     .run();
//! ```
//!
//! The simulation checks that no call is lost, runs twice or sees stale data. If a check fails, it
//! shrinks the run to the few faults that matter, and prints their story with a command that
//! replays it. `ORDU_SEED` selects a single seed, and `ORDU_SEED_FACTOR` multiplies their number.
//!
//! # Modules
//!
//! * [`kit`] has the simulation, its expectations, and fakes for outside services. Start there.
//! * [`plan`] has the faults that you can schedule yourself.
//! * [`shell`] runs a cluster that your test controls step by step.
//! * `embedding`, with the feature of that name, tests a shell of your own around `ordu-core`.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "embedding", feature = "entities")),
    allow(dead_code, reason = "some helpers serve only the optional features"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes those features")
)]

#[cfg(all(feature = "kit", not(unix)))]
compile_error!(
    "`ordu-sim` needs Linux or macOS; on Windows, run the simulations in WSL, or move \
     `ordu-sim` to [target.'cfg(unix)'.dev-dependencies] and mark them with #[cfg(unix)]"
);

#[cfg(all(feature = "kit", not(madsim), unix))]
compile_error!(
    "`ordu-sim` needs `--cfg madsim`; add it to `build.rustflags` in .cargo/config.toml, and also \
     to the variable RUSTFLAGS if you set that, because it replaces those flags"
);

mod base;
#[cfg(all(feature = "embedding", madsim, unix))]
pub mod embedding;
#[cfg(all(feature = "kit", madsim, unix))]
pub mod kit;
pub mod plan;
#[cfg(all(feature = "kit", madsim, unix))]
pub mod shell;

pub use crate::base::host::{Host, N1, N2, N3, N4, N5};
pub use crate::base::network::topology::Topology;
pub use crate::base::network::{Network, Preset};
pub use crate::base::seeds::{SEED_BASE_VARIABLE, SEED_FACTOR_VARIABLE, SEED_VARIABLE, seeds};
pub use crate::base::verdict::{Class, Violation};

/// What the kit shares with `ordu-world`, the simulator of Ordu's own state machine. Any release
/// can change these items.
#[doc(hidden)]
pub mod internal {
    pub use crate::base::host::pairs;
    pub use crate::base::locks::locked;
    pub use crate::base::message_order::MessageOrder;
    pub use crate::base::network::{Links, happens};
    pub use crate::base::seeds::replay_command;
    pub use crate::base::silent_panics::catch as catch_silently;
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
}
