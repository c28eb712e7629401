//! Tests the bytes of a handshake. The fuzz target checks its outcomes for all settings.

use alloc::string::ToString as _;
use alloc::vec;

use super::*;
use crate::connection::crypto::noise::derive_key;
use crate::connection::crypto::secret::Secret;
use crate::connection::records::Packer;

/// Returns a dialer and an acceptor of protocol 1.
fn sides(has_secret: bool) -> [Handshake; 2] {
    let secret = Secret::from_bytes(Vec::from_iter(0..32)).unwrap();
    let identity = |node: &str| {
        let mut greeting = Greeting::new("shop", NodeId::new(node).unwrap());
        greeting.protocol_min = 1;
        greeting.protocol_max = 1;
        let keys = vec![derive_key(&secret, "shop")];
        let keyring = if has_secret { Keyring::Noise(keys) } else { Keyring::Plain };
        Arc::new(Identity::new(greeting, node.len() as u64, keyring))
    };
    [
        Handshake::dialer(identity("a"), Entropy { key: [1; 32], nonce: 11 }),
        Handshake::acceptor(identity("bb"), Entropy { key: [2; 32], nonce: 22 }),
    ]
}

/// Returns the four messages of a handshake, and the first record of the dialer.
fn transcript(has_secret: bool) -> [Vec<u8>; 5] {
    let [mut dialer, mut acceptor] = sides(has_secret);
    let deliver = |from: &mut Handshake, to: &mut Handshake| {
        let bytes = from.take_output();
        to.handle(&bytes).unwrap();
        bytes
    };
    let hello = deliver(&mut dialer, &mut acceptor);
    let welcome = deliver(&mut acceptor, &mut dialer);
    let known_sessions = vec![SessionId(1, 2)];
    dialer.state(&Statement {
        sequence: 5,
        known_sessions,
        second_of: Some(SessionId(3, 4)),
        knows_incarnation: true,
    });
    let statement = deliver(&mut dialer, &mut acceptor);
    acceptor.decide(&Verdict {
        admitted: true,
        sequence: 9,
        address: Address::new("b:1").ok(),
        knows_incarnation: false,
    });
    let verdict = deliver(&mut acceptor, &mut dialer);
    let mut frame = Some("hello".into());
    let mut record = Vec::new();
    Packer::new().pack(|_| frame.take(), &*dialer.into_channel().0, &mut record);
    [hello, welcome, statement, verdict, record]
}

/// Nodes of all releases must understand each other, so released bytes must never change.
#[test]
fn handshake_and_first_record_keep_their_bytes() {
    let hashes = [true, false].map(|has_secret| hash64(&transcript(has_secret).concat()));
    assert_eq!(hashes, [0xc4f00bf320e7e808, 0xca345abc7098e00f]);
}

#[test]
fn later_handshake_gets_the_golden_alert() {
    let [_, mut acceptor] = sides(true);
    let error = acceptor.handle(b"ordu\x02\x01").unwrap_err();
    assert!(error.to_string().contains("version 2, not 1; upgrade"), "{error}");
    assert_eq!(acceptor.take_output(), b"ordu\x01\x01\x00\x02\x02\x04");
}

/// Returns whether an acceptor that receives `messages` is asked for a verdict.
fn reaches_decision(messages: &[Vec<u8>]) -> bool {
    let [_, mut acceptor] = sides(true);
    let mut steps = messages.iter().map_while(|message| acceptor.handle(message).ok());
    steps.any(|step| step != Step::Read)
}

#[test]
fn altered_or_truncated_handshake_is_rejected() {
    let [hello, _, statement, ..] = transcript(true);
    let messages = [hello, statement];
    assert!(reaches_decision(&messages), "unaltered messages are accepted");
    for (index, message) in messages.iter().enumerate() {
        for bit in 0..message.len() * 8 {
            let mut changed = messages.clone();
            changed[index][bit / 8] ^= 1 << (bit % 8);
            assert!(!reaches_decision(&changed), "message {index} with bit {bit} flipped");
        }
        for length in 0..message.len() {
            let mut cut = messages.clone();
            cut[index].truncate(length);
            assert!(!reaches_decision(&cut), "message {index} cut to {length} bytes");
        }
    }
}
