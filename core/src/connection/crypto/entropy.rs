//! Expands one random seed into the random numbers of all handshakes.

use blake2::{Blake2s256, Digest as _};

use crate::types::hash64;

/// The random numbers for one handshake.
#[derive(Clone, Copy)]
pub struct Entropy {
    /// The ephemeral private key.
    pub key: [u8; 32],
    /// This node's half of the session id.
    pub nonce: u64,
}

/// A cryptographic random number generator for a node that cannot ask its operating system.
///
/// Each draw hashes the state twice with BLAKE2s (RFC 7693): once for the output, and once for the
/// next state. So neither an output nor the current state reveals the keys of earlier sessions.
pub struct EntropySource([u8; 32]);

impl EntropySource {
    pub fn new(seed: &[u8]) -> Self {
        Self(Blake2s256::digest(seed).into())
    }

    pub(crate) fn for_handshake(&mut self) -> Entropy {
        Entropy { key: self.bytes(), nonce: self.number() }
    }

    pub(crate) fn number(&mut self) -> u64 {
        hash64(&self.bytes())
    }

    fn bytes(&mut self) -> [u8; 32] {
        let derive = |label| Blake2s256::new_with_prefix(self.0).chain_update(label).finalize();
        let output = derive("output");
        self.0 = derive("state").into();
        output.into()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_never_repeat_and_never_equal_the_state() {
        let mut seen = BTreeSet::new();
        for seed in 0..4 {
            let mut source = EntropySource::new(&[seed]);
            for _ in 0..4 {
                assert!(seen.insert(source.bytes()) && seen.insert(source.0));
            }
        }
    }
}
