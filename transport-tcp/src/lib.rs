//! Sessions between nodes over TCP: authenticated, encrypted, and with bounded memory.
//!
//! [`Tcp`] implements [`Transport`](ordu_core::transport::Transport) on any runtime with sockets
//! ([`Net`]). [`TokioNet`] is the implementation for tokio. With a [`Secret`], sessions use the
//! Noise protocol (`Noise_NNpsk0_25519_AESGCM_BLAKE2s`), and peers without the secret are
//! rejected. With the feature `tls`, [`Credentials`] can be certificates for mutual TLS 1.3.
//! Without either, sessions use plain text, which is allowed only on loopback.
//! [`Tcp::set_credentials`] rotates secrets and certificates, and ends no session.
//!
//! ```text
//! dial ───▶ handshake ─▶ table ─▶ session ─┬─▶ records ─▶ events ─▶ next()
//! accept ─▶ (no I/O)     (no I/O)          └─◀ records ◀─ outbox ◀─ send()
//! ```
//!
//! Two nodes have one session, even if both nodes dial. If a peer has lost its session and connects
//! again, the new session immediately replaces the old session. A control frame waits for at most
//! one record (64 KiB) of bulk frames. With [`Tcp::separate_messages`], messages to processes use a
//! second connection of the session, which opens on first use.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod accept;
mod channel;
mod config;
mod connection;
mod credentials;
mod dial;
mod first;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(any(test, fuzzing))]
mod fuzz_input;
mod greet;
mod handshake;
mod net;
mod noise;
mod outbox;
mod places;
mod records;
mod redial;
mod runtime;
mod second;
mod secret;
mod session;
mod shared;
mod signal;
mod table;
mod tcp;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;

pub use crate::config::{BindError, Config, Limits};
pub use crate::credentials::{Credentials, CredentialsError};
pub use crate::net::Net;
pub use crate::runtime::TokioNet;
pub use crate::secret::{Secret, SecretError};
pub use crate::tcp::Tcp;
