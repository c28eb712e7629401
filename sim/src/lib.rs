//! A simulated Ordu cluster that is determined by one seed.
//!
//! To test your own processes, see the module `kit`. It needs none of the default features.
//!
//! A [`World`] contains several machines and the network between them. Each machine has a node of
//! `ordu-core`, its own clocks and model processes. The network can delay, lose and repeat frames,
//! and links can be cut. The world is a single value that runs in one thread on virtual time. One
//! hour of a cluster takes about a second, and the same seed always produces the same run.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use ordu_sim::{N1, N2, N3, World, named, seeds};
//!
//! for seed in seeds(20) {
//!     let mut world = World::new(seed, 3);
//!     let cart = world.start_child(N1, named("counter", "cart")).expect("the name is free");
//!
//!     // Wherever the cart runs, the machine dies.
//!     let first = world.running_child(cart.child)[0];
//!     world.kill(first);
//!     world.run_until_converged(Duration::from_secs(10));
//!
//!     // It runs again, once, and somewhere else.
//!     assert_eq!(world.running_child(cart.child).len(), 1);
//!     assert_ne!(world.running_child(cart.child)[0], first);
//! }
//! ```
//!
//! # Two tiers
//!
//! A [`World`] drives the state machines alone, step by step. Every promise is checked at every
//! step, every fault is available, and thousands of clusters take minutes. It does not cover the
//! shell: tasks, mailboxes, timers, sockets and cryptography. It needs the feature `world`.
//!
//! With the feature `madsim` and `--cfg madsim`, the module `kit` runs complete nodes with real
//! processes, on both transports and a simulated runtime. It checks what users and processes
//! observe. Its network and clocks support fewer faults; the module `shell` lists the gaps. This
//! command runs two hundred seeds of five minutes with Ordu's own test processes:
//!
//! ```text
//! ORDU_SEED_FACTOR=10 cargo test --release -p ordu-tests --test simulated stress::
//! ```
//!
//! `ORDU_SEED_BASE` sets the first seed, and `ORDU_SEED` selects a single seed.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(not(feature = "world"), allow(dead_code, reason = "the tiers share `base` and `plan`"))]
#![cfg_attr(
    not(feature = "entities"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes entities")
)]

#[cfg(all(feature = "madsim", not(unix)))]
compile_error!(
    "feature `madsim` needs Linux or macOS; on Windows, run the simulations in WSL, or move \
     `ordu-sim` to [target.'cfg(unix)'.dev-dependencies] and mark them with #[cfg(unix)]"
);

#[cfg(all(feature = "madsim", not(madsim), unix))]
compile_error!(
    "feature `madsim` needs `--cfg madsim`; a RUSTFLAGS variable replaces the flags of \
     .cargo/config.toml, so add it there, too"
);

mod base;
#[cfg(all(feature = "embedding", madsim, unix))]
pub mod embedding;
#[cfg(feature = "world")]
mod fuzz;
#[cfg(feature = "world")]
pub mod invariants;
#[cfg(all(feature = "madsim", madsim, unix))]
pub mod kit;
pub mod plan;
#[cfg(feature = "world")]
mod run;
#[cfg(feature = "world")]
mod search;
#[cfg(all(feature = "madsim", madsim, unix))]
pub mod shell;
#[cfg(feature = "world")]
mod state;
#[cfg(feature = "world")]
mod world;

#[cfg(feature = "world")]
pub use crate::base::behaviour::{Behaviour, Replies, Starting};
pub use crate::base::host::{Host, N1, N2, N3, N4, N5};
#[cfg(feature = "world")]
pub use crate::base::machine::{Machine, MachineMaker};
pub use crate::base::network::byzantine::Byzantine;
pub use crate::base::network::tampering::{Tamper, TamperedMessage};
pub use crate::base::network::topology::Topology;
pub use crate::base::network::{Network, Preset};
pub use crate::base::pace::Pace;
pub use crate::base::seeds::{SEED_BASE_VARIABLE, SEED_FACTOR_VARIABLE, SEED_VARIABLE, seeds};
pub use crate::base::shorthands::{name, named, register, scope, spec};
pub use crate::base::verdict::{Class, Verdict, Violation};
#[cfg(feature = "world")]
pub use crate::invariants::marks::{Mark, Marks};
#[cfg(feature = "world")]
pub use crate::run::{Report, Tally, replay, run, run_traced};
#[cfg(feature = "world")]
pub use crate::search::failure::{Failure, FailureError, hex};
#[cfg(feature = "world")]
pub use crate::search::{explain, shrink, soak};
#[cfg(feature = "world")]
pub use crate::state::WorldState;
#[cfg(feature = "world")]
pub use crate::state::messages::MessageResult;
#[cfg(feature = "world")]
pub use crate::state::processes::Run;
#[cfg(feature = "world")]
pub use crate::state::requests::{REQUEST_TIMEOUT, RequestHandle};
#[cfg(feature = "world")]
pub use crate::world::World;
#[cfg(feature = "world")]
pub use crate::world::builder::WorldBuilder;

/// What Ordu's own tests and fuzzers need. Any release can change these items.
#[cfg(feature = "world")]
#[doc(hidden)]
pub mod internal {
    /// The fuzz targets: functions that take bytes and panic on a bug.
    pub mod fuzz {
        pub use crate::fuzz::{
            ConfigRun, DeltaRun, MessageRun, MessagesRun, NodeRun, SpecRun, config, delta, message,
            messages, node, spec,
        };
    }
}
