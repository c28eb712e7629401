//! Two TLS channels take turns to write, and the path changes one of their writes.

use alloc::vec::Vec;
use std::sync::LazyLock;

use ordu_fixtures::authority::Authority;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::connection::crypto::certificates::Certificates;
use crate::connection::crypto::channel::Channel;

const PLAIN: &[u8] = b"this text must never be on the path";

/// Three writes complete the handshake. The others carry only data.
const TURNS: usize = 6;

static CERTIFICATES: LazyLock<Certificates> = LazyLock::new(|| {
    let authority = Authority::new("shop");
    let [chain, key] = authority.issue("a");
    Certificates::parse(chain.as_bytes(), key.as_bytes(), authority.pem().as_bytes()).unwrap()
});

/// Returns the number of bytes that each side has received, or `None` if the side has failed. A
/// failed side still writes, as the writer of a session on another thread does.
fn converse(changed_turn: usize, change: impl Fn(&mut Vec<u8>)) -> [Option<usize>; 2] {
    let channels = [true, false].map(|dialer| CERTIFICATES.channel(dialer));
    let mut received = [Some(Vec::new()), Some(Vec::new())];
    for turn in 0..TURNS {
        let from = turn % 2;
        let to = 1 - turn % 2;
        let mut bytes = Vec::from(PLAIN);
        channels[from].encrypt_stream(&mut bytes, 0);
        assert!(!bytes.windows(PLAIN.len()).any(|window| window == PLAIN), "in turn {turn}");
        if turn == changed_turn {
            change(&mut bytes);
        }
        received[to] = received[to].take().and_then(|mut plain| {
            let start = plain.len();
            plain.append(&mut bytes);
            channels[to].decrypt_stream(&mut plain, start).ok()?;
            assert!(PLAIN.repeat(TURNS).starts_with(&plain), "in turn {turn}");
            Some(plain)
        });
    }
    received.map(|plain| Some(plain?.len()))
}

#[test]
fn unchanged_writes_arrive() {
    assert_eq!(converse(0, |_| ()), [Some(TURNS / 2 * PLAIN.len()); 2]);
}

#[test]
fn channel_writes_no_plain_text_after_a_failed_read() {
    assert_eq!(converse(3, |bytes| *bytes.last_mut().unwrap() ^= 1)[0], None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// A write loses `removed` bytes at some offset, and gets arbitrary bytes in their place.
    #[test]
    fn changed_write_causes_no_panic_and_no_wrong_text(
        turn in 0..TURNS,
        offset in prop_oneof![Just(None), any::<Index>().prop_map(Some)],
        (removed, inserted) in prop_oneof![
            (Just(1), vec(any::<u8>(), 1)),
            (0..2_000_usize, vec(any::<u8>(), 0..200)),
        ],
    ) {
        converse(turn, |bytes| {
            let start = offset.map_or(0, |offset| offset.index(bytes.len() + 1));
            bytes.splice(start..bytes.len().min(start + removed), inserted.iter().copied());
        });
    }
}
