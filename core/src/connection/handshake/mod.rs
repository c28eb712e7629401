//! The handshake of a connection: four messages, as a state machine without I/O.
//!
//! ```text
//!  dialer                                                             acceptor
//!    │ preamble, Noise e (psk) ───────────────────────────────────────▶ │
//!    │ ◀──────── preamble, Noise e, ee { greeting, incarnation, nonce } │
//!    │ sealed { greeting, incarnation, nonce, statement } ────────────▶ │  Step::Decide
//!    │ ◀──────────────────────── sealed { admitted, sequence, address } │
//! ```
//!
//! The *preamble* contains a magic number, the version of the handshake and whether it is
//! encrypted. The preamble and the name of the cluster are the prologue of the Noise handshake, so
//! an attacker cannot change them. The encrypted greetings negotiate the version of the protocol. A
//! side that refuses the connection sends the reason in an *alert*. Alerts are not authenticated,
//! so the reason can be forged. Each greeting comes with the [`Terms`] of its side.
//!
//! With certificates, a TLS handshake comes first. TLS then carries the same messages as a
//! connection in plain text.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::transport::RejectionKind;
use crate::connection::crypto::channel::{Channel, ChannelError, DecryptError};
use crate::connection::crypto::entropy::Entropy;
use crate::connection::crypto::keyring::Keyring;
use crate::connection::stream::{self, Reader, Terms, Writer};
use crate::types::hash64;
use crate::types::{Address, NodeId};
use crate::wire::{self, Greeting, GreetingError};

const MAGIC: [u8; 4] = *b"ordu";
/// The version of the preamble, the handshake messages and the records.
const HANDSHAKE_VERSION: u8 = 1;
const PREAMBLE_BYTES: usize = MAGIC.len() + 2;

/// The maximum length of a message, which limits the memory that an unauthenticated peer can use.
pub const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of bytes that a peer may send during a handshake, including certificates.
const RECEIVED_BYTES_MAX: usize = 32 << 10;
/// The size of the length prefix of a message.
const LENGTH_BYTES: usize = 2;

/// The first byte of a TLS record with an alert.
const TLS_ALERT: u8 = 0x15;
/// The first byte of a TLS record with a handshake message.
const TLS_HANDSHAKE: u8 = 0x16;

const KIND_STEP: u8 = 1;
const KIND_ALERT: u8 = 2;

/// Alert codes from this value up mean that authentication failed. The low 7 bits are a hash of the
/// cluster name, so the peer can usually tell a wrong cluster name from a wrong secret.
const ALERT_NOT_AUTHENTICATED: u8 = 0x80;

/// The id of a session: one random number chosen by the dialer, and one chosen by the acceptor.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct SessionId(pub u64, pub u64);

/// The dialer's list of its sessions with the acceptor; see the module `table`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Statement {
    /// The sequence number. A transport numbers all its statements and verdicts in ascending order.
    pub sequence: u64,
    /// The session that the dialer holds, and its other connections that await a verdict.
    pub known_sessions: Vec<SessionId>,
    /// The session of which this is the second connection. The other fields then
    /// have no meaning.
    pub second_of: Option<SessionId>,
    /// Whether the sender has received frames from this incarnation of the receiver before.
    pub knows_incarnation: bool,
}

/// The acceptor's answer to a [`Statement`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// Whether the connection becomes the session.
    pub admitted: bool,
    /// The sequence number. A transport numbers all its statements and verdicts in ascending order.
    pub sequence: u64,
    /// The address that the acceptor advertises, for the second connection of the session.
    pub address: Option<Address>,
    /// Whether the sender has received frames from this incarnation of the receiver before.
    pub knows_incarnation: bool,
}

/// The identity of a peer, from its handshake message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Peer {
    pub node: NodeId,
    /// A random number that identifies the incarnation of the peer's transport.
    pub incarnation: u64,
    /// The id of the session, if the connection becomes one.
    pub session: SessionId,
}

/// The input of a handshake that is the same for all connections of a node.
pub struct Identity {
    pub greeting: Greeting,
    pub incarnation: u64,
    pub keyring: Keyring,
    pub terms: Terms,
}

impl Identity {
    /// Creates an identity with the [terms of a socket](Terms::SOCKET).
    pub fn new(greeting: Greeting, incarnation: u64, keyring: Keyring) -> Self {
        Self { greeting, incarnation, keyring, terms: Terms::SOCKET }
    }

    fn authentication_alert(&self) -> u8 {
        ALERT_NOT_AUTHENTICATED | hash64(self.greeting.cluster.as_bytes()) as u8
    }
}

/// The next action that the caller of a [`Handshake`] must perform.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Step {
    /// Read more bytes.
    Read,
    /// Call [`Handshake::state`]. Only a dialer returns this step.
    State(Peer),
    /// Call [`Handshake::decide`]. Only an acceptor returns this step.
    Decide(Peer, Statement),
    /// Call [`Handshake::into_stream`]. The dialer has received the verdict.
    Answered(Verdict),
}

#[derive(Serialize, Deserialize)]
struct Introduction {
    greeting: Greeting,
    incarnation: u64,
    nonce: u64,
    terms: Terms,
}

/// One side of a handshake. [`Handshake::handle`] receives bytes, and [`Handshake::take_output`]
/// returns the bytes to send.
pub struct Handshake {
    identity: Arc<Identity>,
    /// This node's own terms until the greetings are exchanged, and the negotiated terms
    /// afterwards.
    terms: Terms,
    channel: Box<dyn Channel>,
    nonce: u64,
    state: State,
    received_bytes: usize,
    input: Vec<u8>,
    output: Vec<u8>,
    preamble_received: bool,
    preamble_sent: bool,
    has_answered: bool,
}

enum State {
    /// The acceptor waits for the first message.
    AwaitHello,
    /// The dialer waits for the second message.
    AwaitWelcome,
    /// The dialer waits for [`Handshake::state`].
    Stating(Peer),
    /// The acceptor waits for the third message.
    AwaitStatement,
    /// The acceptor waits for [`Handshake::decide`].
    Deciding,
    /// The dialer waits for the fourth message.
    AwaitVerdict,
    Done,
    Failed,
}

impl Handshake {
    /// Creates the dialer's side of a handshake. The output already contains the first message.
    pub fn dialer(identity: Arc<Identity>, entropy: Entropy) -> Self {
        let mut this = Self::new(identity, entropy, State::AwaitWelcome);
        let hello = this.channel.write_exchange(&[]);
        this.write_preamble();
        this.push(KIND_STEP, &hello);
        this
    }

    pub fn acceptor(identity: Arc<Identity>, entropy: Entropy) -> Self {
        Self::new(identity, entropy, State::AwaitHello)
    }

    fn new(identity: Arc<Identity>, entropy: Entropy, state: State) -> Self {
        let keyring = &identity.keyring;
        let mut prologue = Vec::from(preamble(keyring.has_secret()));
        prologue.extend_from_slice(identity.greeting.cluster.as_bytes());
        let channel = keyring.channel(matches!(state, State::AwaitWelcome), &prologue, entropy.key);
        Self {
            terms: identity.terms,
            identity,
            channel,
            nonce: entropy.nonce,
            state,
            received_bytes: 0,
            input: Vec::new(),
            output: Vec::new(),
            preamble_received: false,
            preamble_sent: false,
            has_answered: false,
        }
    }

    /// Processes `bytes` from the peer and returns the next step. After [`Step::State`], call
    /// [`Handshake::state`] and then this function again, without bytes.
    ///
    /// # Errors
    ///
    /// Fails if the handshake is invalid, or if the peer does not match this node. After an error,
    /// the caller must send the remaining output, which can contain an alert, and drop the
    /// handshake.
    pub fn handle(&mut self, bytes: &[u8]) -> Result<Step, HandshakeError> {
        let result = self.receive(bytes).and_then(|()| self.advance());
        if let Err(error) = &result {
            self.fail(error);
        }
        result
    }

    pub fn take_output(&mut self) -> Vec<u8> {
        self.channel.encrypt_stream(&mut self.output, 0);
        self.has_answered |= self.output.first() == Some(&TLS_HANDSHAKE);
        core::mem::take(&mut self.output)
    }

    /// Returns whether an acceptor has answered a valid first message, either TLS or Ordu. An alert
    /// does not count as an answer. Call `take_output` first.
    pub fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Sends the dialer's statement. Must be called once, after [`Step::State`].
    pub fn state(&mut self, statement: &Statement) {
        let State::Stating(peer) = core::mem::replace(&mut self.state, State::AwaitVerdict) else {
            unreachable!("a statement is sent only after `Step::State`");
        };
        assert!(peer.session.0 == self.nonce, "the session id starts with the dialer's nonce");
        self.push_sealed(&(self.introduction(), statement));
    }

    /// Sends the acceptor's verdict. Must be called once, after [`Step::Decide`].
    pub fn decide(&mut self, verdict: &Verdict) {
        assert!(matches!(self.state, State::Deciding), "a verdict follows `Step::Decide`");
        self.push_sealed(verdict);
        self.state = State::Done;
    }

    /// Returns whether a rotation during the handshake has removed the credentials of the peer.
    /// The peer must be authenticated.
    pub(crate) fn is_outdated(&self, current: &Arc<Identity>) -> bool {
        !Arc::ptr_eq(current, &self.identity) && !current.keyring.accepts(&self.channel.proof())
    }

    pub fn terms(&self) -> Terms {
        self.terms
    }

    /// Returns both directions of the connection. The caller must have taken the output.
    pub fn into_stream(self) -> (Reader, Writer) {
        let terms = self.terms;
        let (channel, arrived) = self.into_channel();
        stream::open(channel.into(), terms, arrived)
    }

    /// Returns the channel and the bytes that arrived after the handshake.
    pub fn into_channel(self) -> (Box<dyn Channel>, Vec<u8>) {
        assert!(matches!(self.state, State::Done), "the handshake is complete");
        (self.channel, self.input)
    }

    pub fn channel(&self) -> &dyn Channel {
        &*self.channel
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), HandshakeError> {
        self.received_bytes += bytes.len();
        if RECEIVED_BYTES_MAX < self.received_bytes {
            return Err(HandshakeError::TooLong);
        }
        let start = self.input.len();
        self.input.extend_from_slice(bytes);
        Ok(self.channel.decrypt_stream(&mut self.input, start)?)
    }

    fn advance(&mut self) -> Result<Step, HandshakeError> {
        if !self.preamble_received && !self.read_preamble()? {
            return Ok(Step::Read);
        }
        let handle = match &self.state {
            State::Stating(_) | State::Deciding | State::Done => return Ok(Step::Read),
            State::Failed => unreachable!("the handshake has already failed"),
            State::AwaitHello => Self::handle_hello,
            State::AwaitWelcome => Self::handle_welcome,
            State::AwaitStatement => Self::handle_statement,
            State::AwaitVerdict => Self::handle_verdict,
        };
        let Some(message) = self.take_message()? else {
            return Ok(Step::Read);
        };
        self.state = State::Failed;
        handle(self, &message)
    }

    fn handle_hello(&mut self, message: &[u8]) -> Result<Step, HandshakeError> {
        let payload = self.channel.read_exchange(message);
        if !payload.map_err(|DecryptError| HandshakeError::NotAuthenticated)?.is_empty() {
            return Err(HandshakeError::Malformed);
        }
        let introduction = wire::encode(&self.introduction());
        let welcome = self.channel.write_exchange(&introduction);
        self.write_preamble();
        self.push(KIND_STEP, &welcome);
        self.has_answered = true;
        self.state = State::AwaitStatement;
        self.advance()
    }

    fn handle_welcome(&mut self, message: &[u8]) -> Result<Step, HandshakeError> {
        let payload = self.channel.read_exchange(message);
        let payload = payload.map_err(|DecryptError| HandshakeError::NotAuthenticated)?;
        let theirs: Introduction = wire::decode(&payload).map_err(|_| HandshakeError::Malformed)?;
        self.channel.check_name(&theirs.greeting.node)?;
        if let Err(error) = self.identity.greeting.agree(&theirs.greeting) {
            // Send the greeting of this node, so that the acceptor can report the same error. The
            // acceptor does not use the statement, so the statement is empty.
            self.push_sealed(&(self.introduction(), Statement::default()));
            return Err(self.greeting_error(error, &theirs));
        }
        self.terms = self.terms.agree(theirs.terms);
        let session = SessionId(self.nonce, theirs.nonce);
        let peer = Peer { node: theirs.greeting.node, incarnation: theirs.incarnation, session };
        self.state = State::Stating(peer.clone());
        Ok(Step::State(peer))
    }

    fn handle_statement(&mut self, message: &[u8]) -> Result<Step, HandshakeError> {
        let (theirs, statement): (Introduction, Statement) = open(self.channel(), message)?;
        self.channel.check_name(&theirs.greeting.node)?;
        let agreed = self.identity.greeting.agree(&theirs.greeting);
        agreed.map_err(|error| self.greeting_error(error, &theirs))?;
        self.terms = self.terms.agree(theirs.terms);
        let session = SessionId(theirs.nonce, self.nonce);
        let peer = Peer { node: theirs.greeting.node, incarnation: theirs.incarnation, session };
        self.state = State::Deciding;
        Ok(Step::Decide(peer, statement))
    }

    /// Returns [`HandshakeError::OwnAddress`] if this node has dialled itself, and `error` for all
    /// other peers.
    fn greeting_error(&self, error: GreetingError, theirs: &Introduction) -> HandshakeError {
        let is_us = matches!(error, GreetingError::DuplicateNodeName { .. })
            && theirs.incarnation == self.identity.incarnation;
        if is_us { HandshakeError::OwnAddress } else { HandshakeError::Greeting(error) }
    }

    fn handle_verdict(&mut self, message: &[u8]) -> Result<Step, HandshakeError> {
        let verdict = open(self.channel(), message)?;
        self.state = State::Done;
        Ok(Step::Answered(verdict))
    }

    /// Reads the preamble. Returns whether the preamble is complete.
    fn read_preamble(&mut self) -> Result<bool, HandshakeError> {
        if matches!(self.input[..], [TLS_ALERT | TLS_HANDSHAKE, ..]) {
            return Err(HandshakeError::PeerUsesTls);
        }
        let known = self.input.len().min(MAGIC.len());
        if self.input[..known] != MAGIC[..known] {
            return Err(HandshakeError::NotOrdu);
        }
        if self.input.len() < PREAMBLE_BYTES {
            return Ok(false);
        }
        let version = self.input[MAGIC.len()];
        let encrypted = self.input[MAGIC.len() + 1];
        if version != HANDSHAKE_VERSION {
            return Err(HandshakeError::OtherVersion { theirs: version });
        }
        match (self.identity.keyring.has_secret(), encrypted) {
            (true, 1) | (false, 0) => (),
            (true, 0) => return Err(HandshakeError::PeerHasNoSecret),
            (false, 1) => return Err(HandshakeError::PeerHasSecret),
            (true | false, _) => return Err(HandshakeError::Malformed),
        }
        self.input.drain(..PREAMBLE_BYTES);
        self.preamble_received = true;
        Ok(true)
    }

    /// Removes the next complete message from the input, and returns the content after its kind
    /// byte.
    fn take_message(&mut self) -> Result<Option<Vec<u8>>, HandshakeError> {
        let Some((length, rest)) = self.input.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::from(u16::from_be_bytes(*length));
        if length == 0 || length > MESSAGE_BYTES_MAX {
            return Err(HandshakeError::Malformed);
        }
        if rest.len() < length {
            return Ok(None);
        }
        let kind = rest[0];
        let message = Vec::from(&rest[1..length]);
        self.input.drain(..LENGTH_BYTES + length);
        match (kind, message.as_slice()) {
            (KIND_STEP, _) => Ok(Some(message)),
            (KIND_ALERT, &[alert @ ALERT_NOT_AUTHENTICATED..=u8::MAX])
                if alert != self.identity.authentication_alert() =>
            {
                Err(HandshakeError::OtherCluster)
            }
            (KIND_ALERT, &[_]) => Err(HandshakeError::Alerted),
            (_, _) => Err(HandshakeError::Malformed),
        }
    }

    fn push_sealed(&mut self, message: &impl Serialize) {
        let mut sealed = Vec::new();
        self.channel.seal(0, &wire::encode(message), &mut sealed);
        self.push(KIND_STEP, &sealed);
    }

    fn push(&mut self, kind: u8, message: &[u8]) {
        let length = 1 + message.len();
        assert!(length <= MESSAGE_BYTES_MAX, "the message is within the limit");
        self.output.extend_from_slice(&(length as u16).to_be_bytes());
        self.output.push(kind);
        self.output.extend_from_slice(message);
    }

    /// Sends an alert if the peer might not detect the error itself. A peer with the same handshake
    /// version only needs the alert for failed authentication, because it sees the other errors in
    /// the preamble.
    fn fail(&mut self, error: &HandshakeError) {
        let alert = match error {
            HandshakeError::PeerHasNoSecret => 1,
            HandshakeError::PeerHasSecret => 2,
            HandshakeError::NotAuthenticated => self.identity.authentication_alert(),
            HandshakeError::OtherVersion { .. } => 4,
            HandshakeError::PeerUsesTls => 5,
            HandshakeError::NotOrdu
            | HandshakeError::Malformed
            | HandshakeError::TooLong
            | HandshakeError::Channel(_)
            | HandshakeError::Greeting(_)
            | HandshakeError::OwnAddress
            | HandshakeError::OtherCluster
            | HandshakeError::Alerted => return,
        };
        self.write_preamble();
        self.push(KIND_ALERT, &[alert]);
        self.state = State::Failed;
    }

    fn introduction(&self) -> Introduction {
        let Identity { greeting, incarnation, .. } = &*self.identity;
        Introduction {
            greeting: greeting.clone(),
            incarnation: *incarnation,
            nonce: self.nonce,
            terms: self.identity.terms,
        }
    }

    fn write_preamble(&mut self) {
        if !self.preamble_sent {
            self.output.extend_from_slice(&preamble(self.identity.keyring.has_secret()));
            self.preamble_sent = true;
        }
    }
}

fn preamble(encrypted: bool) -> [u8; PREAMBLE_BYTES] {
    let [a, b, c, d] = MAGIC;
    [a, b, c, d, HANDSHAKE_VERSION, u8::from(encrypted)]
}

fn open<T: DeserializeOwned>(channel: &dyn Channel, sealed: &[u8]) -> Result<T, HandshakeError> {
    let mut plain = Vec::new();
    channel.open(0, sealed, &mut plain).map_err(|DecryptError| HandshakeError::NotAuthenticated)?;
    wire::decode(&plain).map_err(|_| HandshakeError::Malformed)
}

/// The reason why a handshake failed. The caller must close the connection.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum HandshakeError {
    #[error("the peer does not speak Ordu; check the address")]
    NotOrdu,
    #[error(
        "the peer uses handshake version {theirs}, not {HANDSHAKE_VERSION}; upgrade the older node"
    )]
    OtherVersion { theirs: u8 },
    #[error("the peer has no secret, but this node has one; use the same on both")]
    PeerHasNoSecret,
    #[error("this node has no secret, but the peer has one; use the same on both")]
    PeerHasSecret,
    /// The secret or the name of the cluster differs, or the bytes were altered.
    #[error("the peer has another secret or cluster name; use the same on both nodes")]
    NotAuthenticated,
    #[error("the peer's handshake is malformed")]
    Malformed,
    #[error("the peer's handshake has more than {RECEIVED_BYTES_MAX} bytes")]
    TooLong,
    #[error("the peer uses TLS, but this node has no certificate; check the address, or set one")]
    PeerUsesTls,
    #[error(transparent)]
    Channel(#[from] ChannelError),
    #[error(transparent)]
    Greeting(GreetingError),
    #[error("the node has dialled itself")]
    OwnAddress,
    /// The peer has rejected the first message of this node.
    #[error("the peer has another secret, or rarely another cluster name; use the same on both")]
    Alerted,
    /// The peer has rejected the first message of this node, and has another name of the cluster.
    #[error("the peer belongs to another cluster")]
    OtherCluster,
}

impl HandshakeError {
    pub fn kind(&self) -> RejectionKind {
        match self {
            Self::PeerHasNoSecret
            | Self::PeerHasSecret
            | Self::NotAuthenticated
            | Self::Alerted => RejectionKind::WrongSecret,
            Self::OtherCluster => RejectionKind::OtherCluster,
            Self::OtherVersion { .. } => RejectionKind::Incompatible,
            Self::Greeting(error) => error.into(),
            Self::PeerUsesTls => RejectionKind::WrongCertificate,
            Self::Channel(error) => error.kind,
            Self::NotOrdu | Self::Malformed | Self::TooLong | Self::OwnAddress => {
                RejectionKind::Other
            }
        }
    }
}

#[cfg(all(feature = "secret", any(test, fuzzing)))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;
