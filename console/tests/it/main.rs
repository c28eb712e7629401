//! Tests the console with real nodes, over HTTP on loopback.

mod access;
mod api;
#[cfg(feature = "cli")]
mod cli;
mod cluster;
mod http;
mod server;
mod stream;
