//! A member that has the secret, and writes its frames by hand.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ordu::config::Transport;
use ordu::{Address, Blob, NodeId, Secret};
use ordu_core::crdt::{Delta, DeltaLimits, Journal, Write};
use ordu_core::internal::message::{
    Digest, DigestRow, Envelope, Excluded, Heartbeat, HeartbeatRow, Hello, LinkStatus, Message,
    Probe, Welcome,
};
use ordu_core::placement::Requirement;
use ordu_core::resolution::Origin;
use ordu_core::transport::TransportEvent;
use ordu_core::wire::{decode_frame, encode, encode_frame};
use ordu_core::{ChildId, ChildSpec, Incarnation, MemberId, Scope, Stamp};
use ordu_transport_tcp::{Config, Tcp, TokioNet};

/// The attacker acts ten times per second.
const ROUND: Duration = Duration::from_millis(100);

/// The first byte of the value of each entry.
const FORMAT: u8 = 1;

/// What the attacker does. [`ATTACKS`](super::ATTACKS) describes each variant.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Attack {
    Mute,
    Idle,
    Hijack,
    Crowd,
    Reborn,
    EvictAll,
    EvictCurrent,
    Epoch,
    Bulk,
    Swarm,
    Pile,
    Flood,
}

struct Attacker {
    tcp: Tcp<TokioNet>,
    me: MemberId,
    /// The victim, once it has greeted the attacker on the current session.
    victim: Option<MemberId>,
    /// The number of rounds with an open session.
    round: u64,
    journal: Journal,
    /// The version up to which the attacker has sent its journal.
    sent: u64,
}

#[tokio::main(flavor = "current_thread")]
pub(super) async fn run(attack: Attack, address: &str, secret: Vec<u8>, duration: Duration) {
    let me = member(if attack == Attack::Hijack { "n2" } else { "attacker" });
    let mut config = Config::new("bench", me.node().clone(), (Ipv4Addr::LOCALHOST, 0).into());
    config.secret = Some(Secret::from_bytes(secret).expect("the secret is valid"));
    let tcp = Tcp::bind(Arc::new(TokioNet::current()), config).await.expect("failed to listen");
    let journal = Journal::new();
    let mut attacker = Attacker { tcp, me, victim: None, round: 0, journal, sent: 0 };

    let address = Address::new(address).expect("the address is valid");
    attacker.tcp.dial(&address);
    let mut rounds = tokio::time::interval(ROUND);
    let end = tokio::time::sleep(duration);
    tokio::pin!(end);
    loop {
        tokio::select! {
            () = &mut end => break,
            () = tokio::task::yield_now(), if attack == Attack::Flood => attacker.flood(),
            _ = rounds.tick() => attacker.act(attack),
            Some(event) = attacker.tcp.next() => attacker.handle(event, &address),
        }
    }
    assert!(0 < attacker.round, "the attacker has not reached the victim");
}

fn member(node: &str) -> MemberId {
    MemberId::new(NodeId::new(node).expect("the id is valid"), Incarnation { counter: 1, nonce: 0 })
}

impl Attacker {
    /// Answers greetings, and dials again when a session ends.
    fn handle(&mut self, event: TransportEvent, address: &Address) {
        if let TransportEvent::Disconnected { .. } = event {
            self.victim = None;
            self.tcp.dial(address);
        } else if let TransportEvent::Frame { peer, frame } = event
            && let Ok(Some(Envelope { incarnation, message, .. })) = decode_frame(&frame)
            && let Message::Hello(hello @ Hello { echo: None, .. }) = message
        {
            self.victim = Some(MemberId::new(peer, incarnation));
            self.send(Message::Hello(Hello { echo: Some(hello.sent), superseded: None, ..hello }));
        }
    }

    /// Sends a message to the victim. Returns `false` if the session or its queue does not take it.
    fn send(&self, message: Message) -> bool {
        let incarnation = self.me.incarnation();
        let lane = message.lane();
        let frame =
            encode_frame(&Envelope { incarnation, heartbeat: self.round, to: None, message });
        self.victim.as_ref().is_some_and(|to| self.tcp.send(to.node(), lane, frame.into()).is_ok())
    }

    fn act(&mut self, attack: Attack) {
        let Some(victim) = self.victim.clone() else { return };
        self.round += 1;
        if attack != Attack::Idle {
            let member_id = self.me.key();
            let counter = self.round;
            let head = self.sent;
            let link = LinkStatus::Open;
            let row = HeartbeatRow { member_id, counter, age_ms: 0, head, link, silent_ms: 0 };
            self.send(Message::Heartbeat(Heartbeat { rows: vec![row], is_table: true }));
        }
        let last = Incarnation { counter: u64::MAX, nonce: u64::MAX };
        let evicted = |incarnation| Message::Excluded(Excluded::Evicted(incarnation));
        let lie = match attack {
            Attack::Mute | Attack::Idle | Attack::Hijack | Attack::Flood => return,
            Attack::Pile => return self.write_one_key(),
            Attack::Epoch => return self.claim_highest_epoch(&victim),
            Attack::Bulk => return self.write_much(),
            Attack::Swarm => return self.relay_much(),
            Attack::Crowd => invented_members(),
            Attack::Reborn => {
                Message::Welcome(Welcome { counter: self.round, ..Welcome::default() })
            }
            Attack::EvictAll => evicted(last),
            Attack::EvictCurrent => evicted(victim.incarnation()),
        };
        if self.round.is_multiple_of(10) {
            self.send(lie);
        }
    }

    /// Claims a child that only the victim can run. A second later, deletes the claim, so that the
    /// victim must continue from its epoch.
    fn claim_highest_epoch(&mut self, victim: &MemberId) {
        const CLAIM: u8 = 2;
        const SPEC: u8 = 3;
        let scope = Scope::named("default");
        let child = ChildId::from_bytes([7; 16]);
        let key = |class| Blob::from([&[class][..], &scope.to_bytes(), &child.to_bytes()].concat());
        if self.round == 1 {
            // The core does not export the types of entries, so tuples stand for them.
            let stamp = Stamp::default();
            let empty = Blob::default();
            let rank = (1_u64, stamp, None::<Origin>, 0_u32, None::<u64>, 0_u64, &empty);
            let claim = (FORMAT, rank, u64::MAX, false, false, 0_u64, None::<()>, &empty);
            self.journal.put(key(CLAIM), encode(&claim).into());
            let needs = vec![Requirement::Node(victim.node().clone())];
            let spec = ChildSpec { needs, ..ChildSpec::new("sum", empty) };
            let with_generation = [&key(SPEC)[..], &[0; 16]].concat();
            self.journal.put(with_generation.into(), encode(&(FORMAT, spec, None::<()>)).into());
        } else if self.round == 10 {
            self.journal.delete(&key(CLAIM), 0);
        }
        self.push();
    }

    /// Adds 1,000 writes to one key of the metadata. Each write names another writer, so no write
    /// supersedes another.
    fn write_one_key(&mut self) {
        const METADATA: u8 = 7;
        let scope = Scope::named("default");
        let write = Write { value: None, seen: Vec::new() };
        for _ in 0..1_000 {
            let stamp = 1_u64.to_be_bytes();
            let writer = self.journal.head().to_be_bytes();
            let key = [&[METADATA][..], &scope.to_bytes(), &stamp, &writer, b"pile"].concat();
            self.journal.put(key.into(), encode(&(FORMAT, None::<Stamp>, &write)).into());
        }
        self.push();
    }

    /// Sends up to 1,000 requests for the state of the victim, which answers each one.
    fn flood(&self) {
        (0..1_000).take_while(|&id| self.send(Message::Probe(Probe { id }))).for_each(drop);
    }

    /// Adds 10 MB to the journal.
    fn write_much(&mut self) {
        let value = Blob::from(vec![7; 250_000]);
        for _ in 0..40 {
            let key = format!("~{}", self.journal.head());
            self.journal.put(key.as_str().into(), value.clone());
        }
        self.push();
    }

    /// Sends 10 MB in the journals of 20 new members.
    fn relay_much(&self) {
        let mut journal = Journal::new();
        journal.put("~".into(), Blob::from(vec![7; 500_000]));
        for number in 0..20 {
            let of = member(&format!("invented-{}-{number}", self.round));
            let delta = journal.delta(&of, 0, DeltaLimits::default());
            self.send(Message::Delta(delta.expect("the journal has an entry")));
        }
    }

    /// Sends new entries until the queue is full. Each delta is complete, so the victim relays it.
    fn push(&mut self) {
        while let Some(delta) = self.journal.delta(&self.me, self.sent, DeltaLimits::default()) {
            let to = delta.to;
            if !self.send(Message::Delta(Delta { until: to, ..delta })) {
                return;
            }
            self.sent = to;
        }
    }
}

fn invented_members() -> Message {
    let row = |number| {
        let member_id = member(&format!("invented-{number}"));
        DigestRow { member_id, head: 0, fingerprint: 0, floor: 0, silence_ms: 0 }
    };
    Message::Digest(Digest { rows: (0..1_100).map(row).collect(), answer: false })
}
