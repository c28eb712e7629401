//! Sessions between nodes over TCP: authenticated, encrypted, and with bounded memory.
//!
//! [`Tcp`] implements [`Transport`](ordu_core::transport::Transport) on any runtime with sockets
//! ([`Net`]). [`TokioNet`] is the implementation for tokio. With a
//! [`Secret`](ordu_core::Secret), sessions use the Noise protocol
//! (`Noise_NNpsk0_25519_AESGCM_BLAKE2s`), and peers without the secret are rejected. With the
//! feature `tls` of `ordu-core`, [`Credentials`](ordu_core::Credentials) can be certificates for
//! TLS 1.3. Without either, a transport must listen on loopback, and takes a secret that only the
//! user who runs it can read; see [`Config::secret`].
//! [`Tcp::set_credentials`] rotates secrets and certificates, and ends no session.
//!
//! This crate has the sockets and the tasks. The protocol is a state machine in `ordu-core`, so the
//! peer can also be an embedded [`Driver`](ordu_core::driver::Driver).
//!
//! Two nodes have one session, even if both nodes dial. If a peer has lost its session and connects
//! again, the new session immediately replaces the old session. A control frame waits for at most
//! one record (64 KiB) of bulk frames. With [`Tcp::separate_messages`], messages to processes use a
//! second connection of the session, which opens on first use.
//!
//! # Floods of handshakes
//!
//! An attacker without credentials cannot disturb an open session, but has two ways to delay a new
//! one. One is to overflow the listener's backlog of 1,024 connections. The other is to use up the
//! handshakes that [`Limits`] allows, by repeating a valid first message from the member's IP
//! address or from many others. With TLS anyone can produce such a message, whereas with a secret
//! the attacker must have recorded one.
//!
//! Each TLS handshake costs a signature on the thread that also sends heartbeats. Failed ones are
//! limited to 256 a second by default, but prefer ECDSA or Ed25519 keys anyway, because large RSA
//! keys sign slowly.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod accept;
mod config;
mod connection;
mod dial;
mod first;
mod greet;
#[doc(hidden)]
pub mod hosts;
mod net;
mod permits;
mod progress;
mod runtime;
mod second;
mod session;
mod shared;
mod signal;
mod tcp;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod user_secret;
mod writer_queue;

pub use crate::config::{BindError, Config, Limits};
pub use crate::net::Net;
pub use crate::runtime::TokioNet;
pub use crate::tcp::Tcp;
