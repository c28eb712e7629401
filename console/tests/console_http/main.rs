//! Tests the console with real nodes, over HTTP on loopback.

mod access;
mod api;
#[cfg(feature = "cli")]
mod cli;
mod cluster;
mod entities;
#[cfg(feature = "cli")]
mod history;
mod http;
mod rooms;
#[cfg(all(feature = "cli", unix))]
mod runbook;
mod secrets;
mod server;
#[cfg(feature = "cli")]
mod steps;
mod stream;
mod timeline;
