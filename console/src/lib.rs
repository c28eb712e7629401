//! Probes, metrics, a JSON API and a web page for an Ordu cluster. Every node can show the whole
//! cluster.
//!
//! ```no_run
//! # async fn example(node: ordu::Node) -> Result<(), ordu_console::ConsoleError> {
//! let server = ordu_console::Console::new(node).serve("127.0.0.1:8080").await?;
//! println!("{}", server.url());
//! # Ok(())
//! # }
//! ```
//!
//! * A [`Console`] serves the routes by itself, or returns them for the router of a program.
//! * Each token has an [`AccessLevel`], which limits what its holder may do.
//! * The [`model`] defines the JSON that the page and the command line `ordu` read.
//!
//! The default feature `cli` builds the command line, and a library can leave it out. The feature
//! `entities` adds the routes and the numbers of entities.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "entities"),
    allow(dead_code, reason = "some helpers serve only the routes of entities"),
    allow(rustdoc::broken_intra_doc_links, reason = "the text also describes entities")
)]

mod access;
mod console;
mod convert;
#[cfg(feature = "entities")]
mod entities;
mod feed;
mod guard;
mod hex;
mod http;
mod live;
pub mod model;
mod page;
mod prometheus;
mod routes;
mod server;
mod timeline;

pub use crate::access::AccessLevel;
pub use crate::console::{Console, ConsoleError};
pub use crate::server::Server;
