//! A fuzz target for the handshake, with an attacker between the two nodes.

use alloc::vec;

use super::*;
use crate::connection::crypto::channel::Key;
use crate::connection::fuzz_input::Bytes;
use crate::connection::records::{Packer, Unpacker};
use crate::types::Blob;

/// The result of a handshake.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HandshakeRun {
    /// Whether the dialer and the acceptor have a session.
    pub done: [bool; 2],
    /// Whether the dialer and the acceptor have rejected the handshake.
    pub failed: [bool; 2],
}

/// Runs a handshake between a dialer and an acceptor. `bytes` control an attacker between the two.
///
/// The attacker splits, alters, drops, repeats, reflects and inserts bytes. Without an attack, two
/// nodes with the same cluster and secret get one session, and can read its first record. Nodes
/// that do not match get the expected error. If a side has a secret, no attack makes a side accept
/// a message that the other side did not send.
///
/// # Panics
///
/// Panics if one of these properties does not hold.
pub fn handshake(bytes: &[u8]) -> HandshakeRun {
    let mut bytes = Bytes(bytes);
    let mut attacked = AttackedHandshake::new(HandshakeSetup::of(bytes.byte()));
    for _ in 0..STEPS_MAX {
        let Some(step) = bytes.next() else { break };
        attacked.step(step, &mut bytes);
    }
    attacked.end()
}

const STEPS_MAX: usize = 64;
/// If a side has more unread bytes than this, the attacker reflects no further bytes to it.
const UNREAD_MAX: usize = 64 << 10;
const DIALER: usize = 0;
const ACCEPTOR: usize = 1;
const NONCES: [u64; 2] = [11, 22];
const INCARNATIONS: [u64; 2] = [1, 2];
/// The frame that the acceptor sends directly after its verdict.
const FIRST_FRAME: &[u8] = b"well met";

/// The configuration of the dialer and of the acceptor.
struct HandshakeSetup {
    /// The keys of each side. The dialer uses its first key.
    keys: [&'static [u8]; 2],
    clusters: [&'static str; 2],
    nodes: [&'static str; 2],
    admitted: bool,
}

impl HandshakeSetup {
    fn of(byte: u8) -> Self {
        let keys: [&[u8]; 2] = match byte & 7 {
            0 => [&[1], &[1]],
            1 => [&[1], &[2, 1]],
            2 => [&[1, 2], &[1, 3]],
            4 => [&[1, 2], &[2, 3]],
            5 => [&[1], &[]],
            6 => [&[], &[1]],
            3 | 7.. => [&[], &[]],
        };
        let clusters = if byte & 0x18 == 0x18 { ["shop", "shed"] } else { ["shop", "shop"] };
        let nodes = if byte & 0x60 == 0x60 { ["a", "a"] } else { ["a", "b"] };
        Self { keys, clusters, nodes, admitted: byte & 0x80 == 0 }
    }

    fn identity(&self, side: usize) -> Arc<Identity> {
        let node = NodeId::new(self.nodes[side]).expect("the node name is valid");
        let greeting = Greeting::new(self.clusters[side], node);
        let keys: Vec<Key> = self.keys[side].iter().map(|&byte| Key::new([byte; 32])).collect();
        let keyring = if keys.is_empty() { Keyring::Plain } else { Keyring::Noise(keys) };
        Arc::new(Identity::new(greeting, INCARNATIONS[side], keyring))
    }

    /// Returns whether a side can detect bytes that the other side did not send.
    fn is_authenticated(&self) -> bool {
        self.keys.iter().any(|keys| !keys.is_empty())
    }

    /// Returns the error of each side without an attack, or `None` if the handshake succeeds.
    fn expected_errors(&self) -> Option<[HandshakeError; 2]> {
        let has_other_cluster = self.clusters[DIALER] != self.clusters[ACCEPTOR];
        match self.keys {
            [[_, ..], []] => Some([HandshakeError::PeerHasNoSecret, HandshakeError::PeerHasSecret]),
            [[], [_, ..]] => Some([HandshakeError::PeerHasSecret, HandshakeError::PeerHasNoSecret]),
            [[_, ..], _] if has_other_cluster => {
                Some([HandshakeError::OtherCluster, HandshakeError::NotAuthenticated])
            }
            [[dialled, ..], accepted] if !accepted.contains(dialled) => {
                Some([HandshakeError::Alerted, HandshakeError::NotAuthenticated])
            }
            [_, _] => self.greeting_errors(),
        }
    }

    fn greeting_errors(&self) -> Option<[HandshakeError; 2]> {
        let greetings = [DIALER, ACCEPTOR].map(|side| self.identity(side).greeting.clone());
        let [dialer, acceptor] = &greetings;
        let errors = [dialer.agree(acceptor).err()?, acceptor.agree(dialer).err()?];
        Some(errors.map(HandshakeError::Greeting))
    }

    fn expected_peer(&self, side: usize) -> Peer {
        let other = 1 - side;
        let node = NodeId::new(self.nodes[other]).expect("the node name is valid");
        let session = SessionId(NONCES[DIALER], NONCES[ACCEPTOR]);
        Peer { node, incarnation: INCARNATIONS[other], session }
    }
}

struct Side {
    handshake: Option<Handshake>,
    unread: Vec<u8>,
    error: Option<HandshakeError>,
    session: Option<(Box<dyn Channel>, Vec<u8>)>,
}

struct AttackedHandshake {
    setup: HandshakeSetup,
    sides: [Side; 2],
    sent_bytes: Vec<u8>,
    is_attacked: bool,
}

impl AttackedHandshake {
    fn new(setup: HandshakeSetup) -> Self {
        let entropy = |side: usize| Entropy { key: [side as u8 + 1; 32], nonce: NONCES[side] };
        let dialer = Handshake::dialer(setup.identity(DIALER), entropy(DIALER));
        let acceptor = Handshake::acceptor(setup.identity(ACCEPTOR), entropy(ACCEPTOR));
        let sides = [dialer, acceptor].map(|handshake| Side {
            handshake: Some(handshake),
            unread: Vec::new(),
            error: None,
            session: None,
        });
        let mut attacked = Self { setup, sides, sent_bytes: Vec::new(), is_attacked: false };
        attacked.send_output(DIALER);
        attacked
    }

    fn step(&mut self, step: u8, bytes: &mut Bytes<'_>) {
        let side = usize::from(step & 1);
        let unread = &mut self.sides[side].unread;
        match step / 2 % 16 {
            0..=8 => return self.deliver(side, usize::from(bytes.byte())),
            9..=11 if unread.is_empty() => return,
            9 | 10 => {
                let place = usize::from(bytes.byte()) % unread.len();
                unread[place] ^= bytes.byte().max(1);
            }
            11 => drop(unread.drain(..(1 + usize::from(bytes.byte())).min(unread.len()))),
            12 => {
                let length = usize::from(bytes.byte());
                let place = usize::from(bytes.byte()).min(unread.len());
                let invented = bytes.take(length).iter().copied();
                drop(unread.splice(place..place, invented));
            }
            13 => {
                let start = usize::from(bytes.byte()).min(self.sent_bytes.len());
                let end = (start + usize::from(bytes.byte())).min(self.sent_bytes.len());
                unread.extend_from_slice(&self.sent_bytes[start..end]);
            }
            // Each reflection can double the unread bytes, so their number is limited.
            _ if UNREAD_MAX < unread.len() => return,
            _ => {
                let reflected = self.sides[1 - side].unread.clone();
                self.sides[side].unread.extend(reflected);
            }
        }
        self.is_attacked = true;
    }

    /// Delivers up to `length` bytes to `side` at once.
    fn deliver(&mut self, side: usize, length: usize) {
        let Side { handshake, unread, error, session } = &mut self.sides[side];
        let bytes: Vec<u8> = unread.drain(..length.min(unread.len())).collect();
        if let Some((_, rest)) = session {
            rest.extend(bytes);
            return;
        }
        let Some(handshake) = handshake.as_mut().filter(|_| error.is_none()) else { return };
        match handshake.handle(&bytes) {
            Ok(step) => self.perform_step(side, step),
            Err(refusal) => {
                *error = Some(refusal);
                self.send_output(side);
            }
        }
    }

    fn perform_step(&mut self, side: usize, step: Step) {
        let verdict = self.verdict();
        let expected = self.setup.expected_peer(side);
        let is_true = self.setup.is_authenticated() || !self.is_attacked;
        if is_true && step != Step::Read {
            assert_eq!(self.setup.expected_errors(), None, "nodes that do not match are rejected");
        }
        let handshake = self.sides[side].handshake.as_mut().expect("the handshake is in progress");
        match step {
            Step::Read => {
                let held = handshake.input.len();
                assert!(held < LENGTH_BYTES + MESSAGE_BYTES_MAX, "{held} bytes are stored");
                self.send_output(side);
            }
            Step::State(peer) => {
                assert_eq!(side, DIALER, "only a dialer sends a statement");
                assert!(!is_true || peer == expected, "unexpected peer {peer:?}");
                handshake.state(&statement());
                self.deliver(side, 0);
            }
            Step::Decide(peer, stated) => {
                assert_eq!(side, ACCEPTOR, "only an acceptor sends a verdict");
                assert!(!is_true || peer == expected, "unexpected peer {peer:?}");
                assert!(!is_true || stated == statement(), "unexpected statement {stated:?}");
                handshake.decide(&verdict);
                self.send_output(side);
                self.start_session(side);
            }
            Step::Answered(answer) => {
                assert_eq!(side, DIALER, "only a dialer receives a verdict");
                assert!(!is_true || answer == verdict, "unexpected verdict {answer:?}");
                self.start_session(side);
            }
        }
    }

    fn verdict(&self) -> Verdict {
        Verdict { admitted: self.setup.admitted, sequence: 9, ..Verdict::default() }
    }

    /// Completes the handshake of `side`. The acceptor also sends its first record.
    fn start_session(&mut self, side: usize) {
        let handshake = self.sides[side].handshake.take().expect("the handshake is complete");
        let (channel, rest) = handshake.into_channel();
        if side == ACCEPTOR {
            let mut record = Vec::new();
            let mut frame = Some(Blob::from(FIRST_FRAME));
            let is_packed = Packer::new().pack(|_| frame.take(), &*channel, &mut record);
            assert!(is_packed, "there is a frame");
            self.send_bytes(side, &record);
        }
        self.sides[side].session = Some((channel, rest));
    }

    fn send_output(&mut self, side: usize) {
        let handshake = self.sides[side].handshake.as_mut().expect("the handshake is in progress");
        let output = handshake.take_output();
        assert!(output.len() <= 2 * MESSAGE_BYTES_MAX, "{} bytes are sent at once", output.len());
        self.send_bytes(side, &output);
    }

    fn send_bytes(&mut self, side: usize, bytes: &[u8]) {
        self.sent_bytes.extend_from_slice(bytes);
        self.sides[1 - side].unread.extend_from_slice(bytes);
    }

    /// Delivers all remaining bytes and checks the result.
    fn end(mut self) -> HandshakeRun {
        for _ in 0..4 {
            self.deliver(ACCEPTOR, usize::MAX);
            self.deliver(DIALER, usize::MAX);
        }
        let done = self.sides.each_ref().map(|side| side.session.is_some());
        let errors = self.sides.each_ref().map(|side| side.error.clone());
        if !self.is_attacked {
            let expected = self.setup.expected_errors();
            assert_eq!(done, [expected.is_none(); 2], "only matching nodes connect");
            assert_eq!(errors, expected.map_or([None, None], |errors| errors.map(Some)));
        }
        if let Some(Side { session: Some((channel, rest)), .. }) = self.sides.first() {
            self.check_first_record(&**channel, rest);
        }
        HandshakeRun { done, failed: errors.map(|error| error.is_some()) }
    }

    /// Checks that the dialer receives the acceptor's first record after the handshake.
    fn check_first_record(&self, channel: &dyn Channel, rest: &[u8]) {
        let first = Unpacker::record_bytes(rest).ok();
        let unpacked = first.map(|length| Unpacker::new().unpack(&rest[..length], channel));
        match unpacked {
            Some(Ok(unpacked)) if self.setup.is_authenticated() || !self.is_attacked => {
                assert_eq!(unpacked.frames, [Blob::from(FIRST_FRAME)], "the record is unaltered");
            }
            Some(Ok(_)) => {}
            Some(Err(_)) | None => assert!(self.is_attacked, "the first record arrives completely"),
        }
    }
}

fn statement() -> Statement {
    let known_sessions = vec![SessionId(1, 2), SessionId(u64::MAX, 0)];
    Statement { sequence: 5, known_sessions, ..Statement::default() }
}
