//! The interface between a connection and its cryptography.
//!
//! ```text
//! handshake, records ─▶ write_exchange, seal ─▶ length prefix ─▶ encrypt_stream ─▶ socket
//!                       (Noise)                                  (TLS)
//! ```
//!
//! Noise protects each message, and TLS protects the stream of all bytes. So each implementation
//! replaces one group of methods. The default methods pass bytes on unchanged.

use alloc::string::String;
use alloc::vec::Vec;

use crate::api::transport::RejectionKind;
use crate::types::{NodeId, hash64_seeded};

/// The most bytes that [`Channel::seal`] may add.
pub(crate) const OVERHEAD_MAX: usize = 16;

/// The key of a cluster's sessions, which is zeroed when it is dropped.
#[cfg(feature = "secret")]
pub(crate) type Key = zeroize::Zeroizing<[u8; 32]>;

/// Authenticates and encrypts one connection, from its first byte on.
pub trait Channel: Send + Sync {
    /// Returns the first message of this side, which contains `payload`.
    fn write_exchange(&mut self, payload: &[u8]) -> Vec<u8> {
        Vec::from(payload)
    }

    /// Returns the payload of the peer's first message.
    fn read_exchange(&mut self, message: &[u8]) -> Result<Vec<u8>, DecryptError> {
        Ok(Vec::from(message))
    }

    /// Returns the number of bytes that [`Channel::seal`] adds.
    fn overhead(&self) -> usize {
        0
    }

    /// Encrypts a later message, and appends the result to `out`.
    ///
    /// Both sides count the messages in each direction, and use the count as the nonce. The nonce
    /// is never sent. If a message is lost, repeated, reordered or altered, decryption fails.
    fn seal(&self, _nonce: u64, plain: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(plain);
    }

    /// Replaces `plain` with the decrypted message.
    fn open(&self, _nonce: u64, sealed: &[u8], plain: &mut Vec<u8>) -> Result<(), DecryptError> {
        plain.clear();
        plain.extend_from_slice(sealed);
        Ok(())
    }

    /// Replaces the bytes from `start` on with the bytes to write to the socket. The channel can
    /// add its own bytes, and can hold bytes back until it has authenticated the peer.
    fn encrypt_stream(&self, _bytes: &mut Vec<u8>, _start: usize) {}

    /// Replaces the bytes from `start` on, which come from the socket, with their content. After an
    /// error, the caller must not call this method again.
    fn decrypt_stream(&self, _bytes: &mut Vec<u8>, _start: usize) -> Result<(), ChannelError> {
        Ok(())
    }

    /// Checks that the authenticated peer may use the name `node`.
    fn check_name(&self, _node: &NodeId) -> Result<(), ChannelError> {
        Ok(())
    }

    /// Returns the credential that authenticated the peer. Call this only after the handshake has
    /// reached the greeting.
    fn proof(&self) -> Proof;
}

/// The channel of a node without credentials, and of a tunnel.
///
/// It does not stop an attacker, but a checksum detects accidents: a shell that reorders its
/// writes, or a member that loses a packet of a tunnel. The checksum depends on the random numbers
/// of the handshake and on the nonce, so a record is valid only at its own position in its own
/// connection.
#[derive(Default)]
pub(crate) struct Plain {
    seed: u64,
}

impl Plain {
    fn checksum(&self, nonce: u64, plain: &[u8]) -> [u8; 8] {
        hash64_seeded(plain, self.seed.wrapping_add(nonce)).to_le_bytes()
    }
}

impl Channel for Plain {
    fn write_exchange(&mut self, payload: &[u8]) -> Vec<u8> {
        self.seed = hash64_seeded(payload, self.seed);
        Vec::from(payload)
    }

    fn read_exchange(&mut self, message: &[u8]) -> Result<Vec<u8>, DecryptError> {
        Ok(self.write_exchange(message))
    }

    fn overhead(&self) -> usize {
        size_of::<u64>()
    }

    fn seal(&self, nonce: u64, plain: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(plain);
        out.extend_from_slice(&self.checksum(nonce, plain));
    }

    fn open(&self, nonce: u64, sealed: &[u8], plain: &mut Vec<u8>) -> Result<(), DecryptError> {
        let (content, checksum) = sealed.split_last_chunk().ok_or(DecryptError)?;
        if *checksum != self.checksum(nonce, content) {
            return Err(DecryptError);
        }
        plain.clear();
        plain.extend_from_slice(content);
        Ok(())
    }

    fn proof(&self) -> Proof {
        Proof::None
    }
}

/// The credential that authenticated a peer.
pub enum Proof {
    None,
    #[cfg(feature = "secret")]
    Key(Key),
    /// The certificate of the peer, followed by those of intermediate authorities.
    #[cfg(feature = "tls")]
    Chain(Vec<rustls::pki_types::CertificateDer<'static>>),
}

/// The peer did not encrypt these bytes with the expected key and nonce.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DecryptError;

/// The reason why a channel has refused the peer or its bytes.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{reason}")]
pub struct ChannelError {
    pub kind: RejectionKind,
    pub reason: String,
}
