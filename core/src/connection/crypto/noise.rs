//! The Noise protocol: the session key, the handshake and the encrypted channel.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use snow::params::{CipherChoice, DHChoice, HashChoice, NoiseParams};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use snow::{Builder, Error, HandshakeState, StatelessTransportState};
use zeroize::Zeroizing;

use crate::connection::crypto::channel::{Channel, DecryptError, Key, Proof};
use crate::connection::crypto::secret::Secret;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_BLAKE2s";

/// Makes the session key different from other keys that are derived from the same secret.
const KEY_LABEL: &[u8] = b"ordu session key 1\0";

/// The number of bytes that encryption adds.
const TAG_BYTES: usize = 16;

/// The length of the public key that the first message of each side contains.
const EPHEMERAL_KEY_BYTES: usize = 32;

/// Derives the session key of `cluster` from `secret`.
///
/// The algorithm is HKDF as defined by Noise (HMAC-BLAKE2s, RFC 5869 with empty information). The
/// salt is the hash of a label and the name of the cluster, so clusters with the same secret have
/// different keys.
pub(crate) fn derive_key(secret: &Secret, cluster: &str) -> Key {
    let mut hash =
        DefaultResolver.resolve_hash(&HashChoice::Blake2s).expect("BLAKE2s is available");
    let mut salt = [0; 64];
    hash.reset();
    hash.input(KEY_LABEL);
    hash.input(cluster.as_bytes());
    hash.result(&mut salt);

    let mut out = Zeroizing::new([0; 64]);
    hash.hkdf(&salt[..hash.hash_len()], secret.expose(), 1, &mut out[..], &mut [], &mut []);
    let mut key = Zeroizing::new([0; 32]);
    key.copy_from_slice(&out[..32]);
    assert!(key.iter().any(|&byte| byte != 0), "the key is not all zeros");
    key
}

/// A channel between two nodes with the same secret.
pub(crate) struct NoiseChannel {
    /// The key exchange, once for each key that the peer may use. Empty after the exchange.
    exchanges: Vec<(Key, HandshakeState)>,
    established: Option<(Key, StatelessTransportState)>,
}

impl NoiseChannel {
    /// Creates one side of a channel. A dialer uses the first of `keys`, and an acceptor the key of
    /// the dialer. `entropy` is the only source of randomness.
    pub(crate) fn new(dialer: bool, keys: &[Key], prologue: &[u8], entropy: [u8; 32]) -> Self {
        let exchange = |key: &Key| {
            let params: NoiseParams = PATTERN.parse().expect("the pattern is valid");
            // At most one of the exchanges writes a message, so they can share the entropy.
            let builder = Builder::with_resolver(params, Box::new(Resolver { entropy }))
                .psk(0, key)
                .and_then(|builder| builder.prologue(prologue))
                .expect("the key and the prologue are set once");
            let side = if dialer { builder.build_initiator() } else { builder.build_responder() };
            (key.clone(), side.expect("the primitives of the pattern are available"))
        };
        let keys = if dialer { &keys[..1] } else { keys };
        Self { exchanges: keys.iter().map(exchange).collect(), established: None }
    }

    /// Keeps only the exchange `index`, and completes it if both sides have sent their message.
    fn select(&mut self, index: usize) {
        let (key, exchange) = core::mem::take(&mut self.exchanges).swap_remove(index);
        if exchange.is_handshake_finished() {
            let state = exchange.into_stateless_transport_mode().expect("the exchange is complete");
            self.established = Some((key, state));
        } else {
            self.exchanges.push((key, exchange));
        }
    }

    fn established(&self) -> &(Key, StatelessTransportState) {
        self.established.as_ref().expect("the exchange is complete")
    }
}

impl Channel for NoiseChannel {
    fn write_exchange(&mut self, payload: &[u8]) -> Vec<u8> {
        let [(_, exchange)] = self.exchanges.as_mut_slice() else {
            unreachable!("a side writes only when it knows the key");
        };
        let mut message = vec![0; EPHEMERAL_KEY_BYTES + payload.len() + TAG_BYTES];
        let length = exchange.write_message(payload, &mut message);
        let length = length.expect("this side sends the next message");
        assert!(length == message.len(), "the exchange adds only a key and a tag");
        self.select(0);
        message
    }

    fn read_exchange(&mut self, message: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let mut payload = vec![0; message.len()];
        let read = self.exchanges.iter_mut().enumerate().find_map(|(index, (_, exchange))| {
            Some((index, exchange.read_message(message, &mut payload).ok()?))
        });
        let (index, length) = read.ok_or(DecryptError)?;
        self.select(index);
        payload.truncate(length);
        Ok(payload)
    }

    fn overhead(&self) -> usize {
        TAG_BYTES
    }

    fn seal(&self, nonce: u64, plain: &[u8], out: &mut Vec<u8>) {
        let (_, state) = self.established();
        let start = out.len();
        out.resize(start + plain.len() + TAG_BYTES, 0);
        let sealed = state
            .write_message(nonce, plain, &mut out[start..])
            .expect("the message is within the limit of Noise");
        assert!(sealed == plain.len() + TAG_BYTES, "encryption adds only a tag");
    }

    fn open(&self, nonce: u64, sealed: &[u8], plain: &mut Vec<u8>) -> Result<(), DecryptError> {
        let (_, state) = self.established();
        plain.clear();
        plain.resize(sealed.len(), 0);
        let opened = state.read_message(nonce, sealed, plain).map_err(|_| DecryptError)?;
        plain.truncate(opened);
        Ok(())
    }

    fn proof(&self) -> Proof {
        Proof::Key(self.established().0.clone())
    }
}

/// The cryptographic primitives of the crate `snow`, with `entropy` as the source of randomness.
struct Resolver {
    entropy: [u8; 32],
}

impl CryptoResolver for Resolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(SingleUseRandom(Some(self.entropy))))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}

/// A random number generator that returns 32 bytes once. The handshake needs random bytes only for
/// the ephemeral key.
struct SingleUseRandom(Option<[u8; 32]>);

impl Random for SingleUseRandom {
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        let entropy = self.0.take().ok_or(Error::Rng)?;
        if bytes.len() != entropy.len() {
            return Err(Error::Rng);
        }
        bytes.copy_from_slice(&entropy);
        Ok(())
    }
}
