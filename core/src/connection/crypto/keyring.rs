//! Creates the channel of each new connection from the credentials of the node.

#![cfg_attr(not(feature = "secret"), allow(unused_variables, reason = "a checksum needs no keys"))]

use alloc::boxed::Box;
#[cfg(feature = "tls")]
use alloc::sync::Arc;
#[cfg(feature = "secret")]
use alloc::vec::Vec;

#[cfg(feature = "tls")]
use crate::connection::crypto::certificates::Certificates;
#[cfg(feature = "secret")]
use crate::connection::crypto::channel::Key;
use crate::connection::crypto::channel::{Channel, Plain, Proof};
#[cfg(feature = "secret")]
use crate::connection::crypto::noise::NoiseChannel;

/// The credentials of one node of one cluster, in the form that channels need.
pub enum Keyring {
    Plain,
    /// The node dials with the first key.
    #[cfg(feature = "secret")]
    Noise(Vec<Key>),
    #[cfg(feature = "tls")]
    Tls(Arc<Certificates>),
}

impl Keyring {
    pub fn has_secret(&self) -> bool {
        match self {
            Self::Plain => false,
            #[cfg(feature = "secret")]
            Self::Noise(_) => true,
            #[cfg(feature = "tls")]
            Self::Tls(_) => false,
        }
    }

    pub fn has_certificate(&self) -> bool {
        !matches!(self, Self::Plain) && !self.has_secret()
    }

    /// Creates one side of a channel. Only Noise uses `prologue` and `entropy`.
    pub fn channel(&self, dialer: bool, prologue: &[u8], entropy: [u8; 32]) -> Box<dyn Channel> {
        match self {
            Self::Plain => Box::new(Plain::default()),
            #[cfg(feature = "secret")]
            Self::Noise(keys) => Box::new(NoiseChannel::new(dialer, keys, prologue, entropy)),
            #[cfg(feature = "tls")]
            Self::Tls(certificates) => Box::new(certificates.channel(dialer)),
        }
    }

    /// Returns whether `proof` would authenticate a peer now.
    pub fn accepts(&self, proof: &Proof) -> bool {
        match self {
            Self::Plain => true,
            #[cfg(feature = "secret")]
            Self::Noise(keys) => matches!(proof, Proof::Key(key) if keys.contains(key)),
            #[cfg(feature = "tls")]
            Self::Tls(certificates) => {
                matches!(proof, Proof::Chain(chain) if certificates.verify(chain).is_ok())
            }
        }
    }
}
