//! A node under attack, its honest peer, and the means of the attacker.

use std::sync::{Arc, Mutex};

use ordu_core::internal::connection::{
    Certificates, Channel, Entropy, FIRST_RECORD_NONCE, Handshake, Identity, Keyring, Statement,
    Step,
};
use ordu_core::transport::{Lane, RejectionKind, Runtime, Transport, TransportEvent};
use ordu_core::wire::Greeting;
use ordu_core::{Blob, Credentials, NodeId, Secret};
use ordu_fixtures::authority::Authority;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::targets::{Embedded, Target};
use crate::config::Config;
use crate::net::Net;
use crate::tcp::Tcp;
use crate::testing::{VirtualNet, pass, soon};

/// The names of the node under attack, and of the attacker.
pub(super) const TARGET: &str = "target";
pub(super) const ATTACKER: &str = "x";

/// The number of the attacker's host.
pub(super) const HOST: u8 = 9;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Mode {
    Noise,
    Tls,
}

/// What the target reports about an attack. Except after `Delivered`, it has closed all connections
/// of the attacker 5 s later.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    NoEvent,
    /// No session starts, and all rejections have this kind.
    Rejected(RejectionKind),
    /// The session continues after this number of frames.
    Delivered(usize),
    /// All sessions have ended, after this number of frames in total.
    Ended(usize),
}

pub(super) struct Scene {
    pub(super) mode: Mode,
    pub(super) net: VirtualNet,
    /// The authorities of two generations of credentials. The honest nodes start with generation 0.
    pub(super) authorities: [Authority; 2],
    pub(super) target: Arc<dyn Target>,
    pub(super) is_embedded: bool,
    /// The events of the target.
    events: Arc<Mutex<Vec<TransportEvent>>>,
    /// The connections that the attacker keeps open.
    pub(super) kept: Vec<DuplexStream>,
}

/// A session of the attacker.
pub(super) struct Intruder {
    pub(super) stream: DuplexStream,
    channel: Box<dyn Channel>,
    nonce: u64,
}

impl Intruder {
    /// Returns the next record, with any content.
    pub(super) fn record(&mut self, plain: &[u8]) -> Vec<u8> {
        let length = u16::try_from(plain.len() + self.channel.overhead()).unwrap();
        let mut record = Vec::from(length.to_be_bytes());
        self.channel.seal(self.nonce, plain, &mut record);
        self.channel.encrypt_stream(&mut record, 0);
        self.nonce += 1;
        record
    }
}

pub(super) const FIRST: &Statement = &Statement {
    sequence: 1,
    known_sessions: Vec::new(),
    second_of: None,
    knows_incarnation: false,
};

pub(super) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Writes `bytes`, unless the target has closed the connection, and lets the target handle them.
pub(super) async fn write(stream: &mut DuplexStream, bytes: &[u8]) {
    drop(stream.write_all(bytes).await);
    pass(1).await;
}

fn credentials(mode: Mode, by: &[Authority; 2], name: &str, generations: &[usize]) -> Credentials {
    let secret = |at: usize| {
        Secret::from_bytes(std::array::from_fn::<u8, 32, _>(|i| (i + generations[at]) as u8))
    };
    match mode {
        Mode::Noise if generations.len() == 1 => secret(0).unwrap().into(),
        Mode::Noise => Credentials::secrets(secret(0).unwrap(), secret(1).unwrap()),
        Mode::Tls => {
            let [chain, key] = by[generations[0]].issue(name);
            let trusted: String = generations.iter().map(|&one| by[one].pem()).collect();
            Credentials::tls(chain, key, trusted).unwrap()
        }
    }
}

pub(super) async fn bind(net: VirtualNet, name: &str, credentials: Credentials) -> Tcp<VirtualNet> {
    let config = Config::new("shop", node(name), net.address());
    Tcp::bind(Arc::new(net), Config { credentials: Some(credentials), ..config }).await.unwrap()
}

impl Scene {
    /// Runs `attack` against the TCP transport, and then against an embedded node.
    pub(super) async fn run(mode: Mode, expected: Outcome, attack: impl AsyncFn(&mut Self)) {
        for is_embedded in [false, true] {
            eprintln!("{mode:?}, embedded: {is_embedded}");
            Self::run_on(is_embedded, mode, expected, &attack).await;
        }
    }

    /// Runs `attack`, and checks its outcome. Then checks that the session with an honest peer has
    /// continued, and that a new peer can connect.
    async fn run_on(
        is_embedded: bool,
        mode: Mode,
        expected: Outcome,
        attack: impl AsyncFnOnce(&mut Self),
    ) {
        let net = VirtualNet::new();
        let authorities = ["old", "new"].map(Authority::new);
        let own = credentials(mode, &authorities, TARGET, &[0]);
        let target: Arc<dyn Target> = if is_embedded {
            Arc::new(Embedded::bind(net.host(1), Greeting::new("shop", node(TARGET)), &own).await)
        } else {
            Arc::new(bind(net.host(1), TARGET, own.clone()).await)
        };
        let events = Arc::new(Mutex::new(Vec::new()));
        let source = Arc::clone(&target);
        let log = Arc::clone(&events);
        net.spawn(Box::pin(async move {
            while let Some(event) = source.next().await {
                log.lock().unwrap().push(event);
            }
        }));
        let mut scene =
            Self { mode, net, authorities, target, is_embedded, events, kept: Vec::new() };
        let honest = scene.connect_honest("honest", 2).await;

        attack(&mut scene).await;
        pass(5_010).await;
        assert_eq!(scene.outcome(), expected, "with {mode:?}");
        let open = usize::from(matches!(expected, Outcome::Delivered(_)));
        assert_eq!(scene.open_connections().await, open, "open connections with {mode:?}");

        let frame = Blob::from("still here");
        scene.target.send(&node("honest"), Lane::Control, frame.clone()).unwrap();
        let arrived = TransportEvent::Frame { peer: node(TARGET), frame: frame.clone() };
        assert_eq!(soon(honest.next()).await, Some(Some(arrived)), "with {mode:?}");
        honest.send(&node(TARGET), Lane::Control, frame.clone()).unwrap();
        pass(1).await;
        let last = scene.events.lock().unwrap().pop();
        assert_eq!(last, Some(TransportEvent::Frame { peer: node("honest"), frame }));
        scene.target.set_credentials(&own).unwrap();
        scene.connect_honest("honest-later", 3).await;
    }

    fn outcome(&self) -> Outcome {
        let mut started = 0;
        let mut ended = 0;
        let mut frames = 0;
        let mut kinds = Vec::new();
        for event in self.events.lock().unwrap().iter() {
            let count = |peer: &NodeId| usize::from(!peer.as_str().starts_with("honest"));
            match event {
                TransportEvent::Connected { peer } => started += count(peer),
                TransportEvent::Disconnected { peer } => ended += count(peer),
                TransportEvent::Frame { peer, .. } => frames += count(peer),
                TransportEvent::Rejected { kind, .. } => kinds.push(*kind),
                TransportEvent::Refused { .. } | TransportEvent::OwnAddress { .. } => {
                    panic!("unexpected {event:?}")
                }
            }
        }
        kinds.dedup();
        match (kinds.as_slice(), started - ended) {
            ([], _) if started == 0 => Outcome::NoEvent,
            (&[kind], _) if started == 0 => Outcome::Rejected(kind),
            ([], 0) => Outcome::Ended(frames),
            ([], 1) if ended == 0 => Outcome::Delivered(frames),
            _ => panic!("with {:?}: {started} started, {ended} ended, {kinds:?}", self.mode),
        }
    }

    pub(super) fn reasons(&self) -> Vec<String> {
        let events = self.events.lock().unwrap();
        let reasons = events.iter().filter_map(|event| {
            let TransportEvent::Rejected { reason, .. } = event else { return None };
            Some(reason.clone())
        });
        reasons.collect()
    }

    /// An embedded node cannot tell when its alert has left, so it closes the connection later.
    pub(super) async fn wait_for_linger(&self) {
        if self.is_embedded {
            pass(260).await;
        }
    }

    /// Returns how many of the kept connections the target has not closed.
    pub(super) async fn open_connections(&mut self) -> usize {
        pass(1).await;
        let mut open = 0;
        for stream in &mut self.kept {
            open += usize::from(!matches!(soon(stream.write(&[])).await, Some(Err(_))));
        }
        open
    }

    pub(super) async fn connect_honest(&self, name: &str, host: u8) -> Tcp<VirtualNet> {
        let peer = bind(self.net.host(host), name, self.credentials(name, &[0])).await;
        peer.dial(&self.target.local_address());
        let connected = TransportEvent::Connected { peer: node(TARGET) };
        assert_eq!(soon(peer.next()).await, Some(Some(connected)), "with {:?}", self.mode);
        peer
    }

    /// Returns credentials that use the first of `generations`, and accept all of them.
    pub(super) fn credentials(&self, name: &str, generations: &[usize]) -> Credentials {
        credentials(self.mode, &self.authorities, name, generations)
    }

    pub(super) fn rotate(&self, generations: &[usize]) {
        self.target.set_credentials(&self.credentials(TARGET, generations)).unwrap();
    }

    /// Returns the identity of a node with credentials of `generations`.
    pub(super) fn identity(&self, greeting: Greeting, generations: &[usize]) -> Arc<Identity> {
        let credentials = self.credentials(greeting.node.as_str(), generations);
        let keyring = Keyring::new(&credentials, &greeting).unwrap();
        Arc::new(Identity::new(greeting, 7, keyring))
    }

    pub(super) fn attacker(&self, generations: &[usize]) -> Arc<Identity> {
        self.identity(Greeting::new("shop", node(ATTACKER)), generations)
    }

    /// Returns TLS settings with any certificate, which trust the target.
    pub(super) fn certificates(&self, [chain, key]: [String; 2]) -> Certificates {
        let trusted = self.authorities[0].pem();
        Certificates::parse(chain.as_bytes(), key.as_bytes(), trusted.as_bytes()).unwrap()
    }

    pub(super) fn holder(certificates: Certificates) -> Arc<Identity> {
        let keyring = Keyring::Tls(Arc::new(certificates));
        Arc::new(Identity::new(Greeting::new("shop", node(ATTACKER)), 7, keyring))
    }

    /// Returns how often a dialer writes during a handshake.
    pub(super) fn flights(&self) -> usize {
        match self.mode {
            Mode::Noise => 2,
            Mode::Tls => 3,
        }
    }

    pub(super) async fn connect(&self, host: u8) -> DuplexStream {
        self.net.host(host).connect(self.target.local_address().as_str()).await.unwrap()
    }

    /// Sends `bytes` on a new connection.
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        let mut stream = self.connect(HOST).await;
        write(&mut stream, bytes).await;
        self.kept.push(stream);
    }

    /// Like [`Scene::send`], but within TLS if the target uses it. `bytes` follow a preamble with
    /// `version`, and with `flags` in addition to the valid ones.
    pub(super) async fn send_within(&mut self, version: u8, flags: u8, bytes: &[u8]) {
        let channel = self.attacker(&[0]).keyring.channel(true, &[], [1; 32]);
        let flags = flags | u8::from(self.mode == Mode::Noise);
        let mut out = [b"ordu".as_slice(), &[version, flags], bytes].concat();
        let mut stream = self.connect(HOST).await;
        let mut input = Vec::with_capacity(16 << 10);
        loop {
            channel.encrypt_stream(&mut out, 0);
            write(&mut stream, &std::mem::take(&mut out)).await;
            input.clear();
            let has_read = matches!(soon(stream.read_buf(&mut input)).await, Some(Ok(1..)));
            if !has_read || channel.decrypt_stream(&mut input, 0).is_err() {
                return self.kept.push(stream);
            }
        }
    }

    /// Dials the target. `edit` receives the number and the bytes of each write. Returns the
    /// connection, and its channel if the target admits it.
    pub(super) async fn shake(
        &self,
        identity: Arc<Identity>,
        statement: &Statement,
        mut edit: impl FnMut(usize, &mut Vec<u8>),
    ) -> (DuplexStream, Option<Box<dyn Channel>>) {
        let entropy = Entropy { key: [1; 32], nonce: statement.sequence };
        let mut handshake = Handshake::dialer(identity, entropy);
        let mut stream = self.connect(HOST).await;
        let mut input = Vec::with_capacity(16 << 10);
        for flight in 0.. {
            let step = handshake.handle(&input);
            if let Ok(Step::State(_)) = step {
                handshake.state(statement);
            } else if let Ok(Step::Answered(verdict)) = step {
                return (stream, verdict.admitted.then(|| handshake.into_channel().0));
            }
            let mut out = handshake.take_output();
            edit(flight, &mut out);
            write(&mut stream, &out).await;
            input.clear();
            if step.is_err() || !matches!(soon(stream.read_buf(&mut input)).await, Some(Ok(1..))) {
                break;
            }
        }
        (stream, None)
    }

    /// Dials the target without a change of the bytes.
    pub(super) async fn dial(&mut self, identity: Arc<Identity>) {
        let (stream, _) = self.shake(identity, FIRST, |_, _| ()).await;
        self.kept.push(stream);
    }

    /// Returns the writes of a valid handshake. The target does not receive the last one.
    pub(super) async fn recorded(&self) -> Vec<Vec<u8>> {
        let mut flights = Vec::new();
        let record = |flight: usize, bytes: &mut Vec<u8>| {
            flights.push(bytes.clone());
            bytes.retain(|_| flight + 1 < self.flights());
        };
        self.shake(self.attacker(&[0]), FIRST, record).await;
        assert_eq!(flights.len(), self.flights());
        flights
    }

    /// Opens a session.
    pub(super) async fn join(&self, identity: Arc<Identity>) -> Intruder {
        let (stream, channel) = self.shake(identity, FIRST, |_, _| ()).await;
        Intruder { stream, channel: channel.expect("admitted"), nonce: FIRST_RECORD_NONCE }
    }

    /// Opens a session, and sends the bytes that `make` returns.
    pub(super) async fn send_in_session(&mut self, make: impl FnOnce(&mut Intruder) -> Vec<u8>) {
        let mut intruder = self.join(self.attacker(&[0])).await;
        let bytes = make(&mut intruder);
        write(&mut intruder.stream, &bytes).await;
        self.kept.push(intruder.stream);
    }

    /// Opens a session, and sends one record for each of `contents`.
    pub(super) async fn send_records(&mut self, contents: &[&[u8]]) {
        let records = |intruder: &mut Intruder| {
            contents.iter().map(|plain| intruder.record(plain)).collect::<Vec<_>>().concat()
        };
        self.send_in_session(records).await;
    }
}
