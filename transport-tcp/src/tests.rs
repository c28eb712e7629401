//! The table of bad inputs and attacks. It runs on virtual time.
//!
//! The name of each row starts with an id: `h` for handshakes, `w` for the format of records, and
//! `r` for resources. A row lists the channels that it applies to, and the expected [`Outcome`]. In
//! each row, the session with an honest peer must continue, and a new peer must be able to connect.
//!
//! Each row runs against this transport, and against the connections of an embedded node. The core
//! decodes the content of frames, and has its own tests.

mod scene;
mod second;
mod strangers;
mod targets;

use std::sync::Arc;

use ordu_core::internal::connection::{
    Certificates, Entropy, Handshake, Identity, Keyring, SERVER_NAME, SessionId, Statement, Verdict,
};
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::RejectionKind::{
    DuplicateName, Incompatible, Other, OtherCluster, TimedOut, WrongCertificate, WrongSecret,
};
use ordu_core::transport::{Lane, SendError};
use ordu_core::wire::{Greeting, PROTOCOL_MAX, PROTOCOL_MIN};
use ordu_core::{Address, Blob, Credentials, CredentialsError};
use ordu_fixtures::authority::Authority;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, ResolvesClientCert, Resumption,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::scene::Mode::{Noise, Tls};
use self::scene::Outcome::{self, Delivered, Ended, NoEvent, Rejected};
use self::scene::{ATTACKER, FIRST, HOST, Scene, TARGET, node, write};
use crate::config::{BindError, Config};
use crate::net::Net;
use crate::tcp::Tcp;
use crate::testing::{pass, soon};

/// The content of a record with one frame.
const FRAME: &[u8] = b"\x02\x00\x01a";

/// A first message that a server with TLS 1.2 would accept. Its extensions list the signatures, the
/// groups, the formats of points, the extended master secret, and the application protocol.
const TLS_1_2_HELLO: &[u8] = b"\x16\x03\x01\0\x58\x01\0\0\x54\x03\x03\
    thirty-two bytes are the random.\0\0\x02\xc0\x2b\x01\0\0\x29\
    \0\x0d\0\x04\0\x02\x04\x03\0\x0a\0\x06\0\x04\0\x1d\0\x17\0\x0b\0\x02\x01\0\
    \0\x17\0\0\0\x10\0\x09\0\x07\x06ordu/1";

#[tokio::test(start_paused = true)]
async fn h4_golden_application_protocol() {
    Scene::run(Tls, Delivered(0), async |scene: &mut Scene| {
        configure(scene, |client| client.alpn_protocols = vec![Vec::from(b"ordu/1")]).await;
    })
    .await;
}

macro_rules! table {
    ($($name:ident, $modes:expr, $expected:expr, |$scene:ident| $attack:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            for mode in $modes {
                let expected: Outcome = $expected;
                Scene::run(mode, expected, async |$scene: &mut Scene| $attack).await;
            }
        }
    )*};
}

table! {
    h1_unusable_certificate_cannot_be_set, [Tls], NoEvent, |s| set_unusable_certificates(s);
    h2_wrong_secret, [Noise], Rejected(WrongSecret), |s| s.dial(s.attacker(&[1])).await;
    h3_other_cluster_changes_the_key, [Noise], Rejected(WrongSecret), |s| {
        greet(s, |greeting| greeting.cluster.push('s')).await
    };
    h3_other_cluster, [Tls], Rejected(OtherCluster), |s| {
        greet(s, |greeting| greeting.cluster.push('s')).await
    };
    h4_plain_text_for_secret, [Noise], Rejected(WrongSecret), |s| s.dial(plain()).await;
    h4_plain_text_for_certificate, [Tls], Rejected(WrongCertificate), |s| {
        s.dial(plain()).await;
        assert!(s.reasons()[0].contains("the peer has no certificate"));
    };
    h4_certificate_for_secret, [Noise], Rejected(WrongCertificate), |s| {
        show(s, |_| ()).await;
        assert!(s.reasons()[0].contains("this node has no certificate"));
    };
    h4_http_and_ssh, [Noise, Tls], Rejected(Other), |s| {
        s.send(b"GET / HTTP/1.1\r\n\r\n").await;
        s.send(b"SSH-2.0-OpenSSH_9.9\r\n").await;
        assert!(s.reasons().iter().all(|reason| reason.contains("does not speak Ordu")));
    };
    h4_no_data, [Noise, Tls], NoEvent, |s| drop(s.connect(HOST).await);
    h4_one_byte_gets_no_answer, [Noise], Rejected(Other), |s| {
        s.send(b"?").await;
        assert_eq!(s.kept[0].read(&mut [0]).await.unwrap(), 0);
    };
    h4_one_byte, [Tls], Rejected(Other), |s| s.send(b"?").await;
    h4_other_application_protocol, [Tls], Rejected(Other), |s| {
        for offered in [vec![], vec![Vec::from(b"h2")]] {
            configure(s, |client| client.alpn_protocols = offered).await;
        }
        assert!(s.reasons()[0].contains("speaks TLS, but not Ordu"));
    };
    h5_other_authority, [Tls], Rejected(WrongCertificate), |s| {
        s.dial(s.attacker(&[1, 0])).await;
        assert!(s.reasons()[0].contains("the same authorities"));
    };
    h5_expired_certificate, [Tls], Rejected(WrongCertificate), |s| {
        show(s, |params| params.not_after = date_time_ymd(2001, 1, 1)).await;
        assert!(s.reasons()[0].contains("has expired"));
    };
    h5_acceptor_with_expired_certificate, [Tls], Rejected(WrongCertificate), |s| {
        let expired = params(ATTACKER, |params| params.not_after = date_time_ymd(2001, 1, 1));
        answer(s, Some(Scene::holder(s.certificates(s.authorities[0].sign(&expired))))).await;
        assert!(s.reasons()[0].contains("has expired"));
    };
    h5_future_certificate, [Tls], Rejected(WrongCertificate), |s| {
        show(s, |params| params.not_before = date_time_ymd(4000, 1, 1)).await;
        assert!(s.reasons()[0].contains("not valid yet"));
    };
    h5_self_signed_certificate, [Tls], Rejected(WrongCertificate), |s| {
        let own = rcgen::generate_simple_self_signed([ATTACKER.to_owned()]).unwrap();
        let pem = [own.cert.pem(), own.signing_key.serialize_pem()];
        s.dial(Scene::holder(s.certificates(pem))).await;
    };
    h5_acceptor_of_other_authority, [Tls], Rejected(WrongCertificate), |s| {
        answer(s, Some(s.attacker(&[1, 0]))).await
    };
    h5_acceptor_refuses_the_target, [Tls], Rejected(WrongCertificate), |s| {
        let ([chain, key], trusted) = (s.authorities[0].issue(ATTACKER), s.authorities[1].pem());
        let own = Certificates::parse(chain.as_bytes(), key.as_bytes(), trusted.as_bytes());
        answer(s, Some(Scene::holder(own.unwrap()))).await;
        assert!(s.reasons()[0].contains("refused the certificate of this node (UnknownCA)"));
    };
    h5_dialer_without_certificate, [Tls], Rejected(WrongCertificate), |s| {
        configure(s, |client| client.client_auth_cert_resolver = Arc::new(NoCertificate)).await;
        assert!(s.reasons()[0].contains("is missing"));
    };
    h5_dialer_without_the_key, [Tls], Rejected(WrongCertificate), |s| s.dial(thief(s)).await;
    h5_acceptor_without_the_key, [Tls], Rejected(WrongCertificate), |s| {
        answer(s, Some(thief(s))).await
    };
    h6_dialer_with_other_name, [Tls], Rejected(WrongCertificate), |s| {
        for name in ["y", "X", "x.shop"] {
            s.dial(Scene::holder(s.certificates(s.authorities[0].issue(name)))).await;
        }
        assert!(s.reasons()[0].contains(r#"does not contain its name "x""#));
    };
    h6_acceptor_with_other_name, [Tls], Rejected(WrongCertificate), |s| {
        answer(s, Some(Scene::holder(s.certificates(s.authorities[0].issue("y"))))).await
    };
    h6_wildcard_names_no_node, [Tls], Rejected(WrongCertificate), |s| {
        let wildcard = Arc::new(s.certificates(s.authorities[0].issue("*.shop.example")));
        let greeting = Greeting::new("shop", node("x.shop.example"));
        s.dial(Arc::new(Identity::new(greeting, 7, Keyring::Tls(wildcard)))).await;
    };
    h7_name_of_the_target, [Noise, Tls], Rejected(DuplicateName), |s| {
        greet(s, |greeting| greeting.node = node(TARGET)).await;
        assert!(s.reasons()[0].contains("name of its own"));
    };
    h7_reflected_noise, [Noise], Rejected(WrongSecret), |s| answer(s, None).await;
    h7_reflected_tls, [Tls], Rejected(Other), |s| answer(s, None).await;
    h9_older_statement_replaces_no_session, [Noise, Tls], Delivered(0), |s| {
        for (sequence, is_admitted) in [(5, true), (4, false)] {
            let statement = Statement { sequence, ..Statement::default() };
            let (stream, channel) = s.shake(s.attacker(&[0]), &statement, |_, _| ()).await;
            assert_eq!(channel.is_some(), is_admitted);
            s.kept.push(stream);
        }
    };
    h9_second_connection_of_another_session, [Noise, Tls], Delivered(0), |s| {
        s.dial(s.attacker(&[0])).await;
        let statement = Statement { second_of: Some(SessionId(1, 1)), ..Statement::default() };
        assert!(s.shake(s.attacker(&[0]), &statement, |_, _| ()).await.1.is_none());
    };
    h11_repeated_record, [Noise, Tls], Ended(1), |s| send_in_order(s, &[0, 0, 1]).await;
    h11_reordered_records, [Noise, Tls], Ended(0), |s| send_in_order(s, &[1, 0]).await;
    h11_dropped_record, [Noise, Tls], Ended(1), |s| send_in_order(s, &[0, 2]).await;
    h13_one_byte_each_second, [Noise, Tls], Rejected(TimedOut), |s| {
        let (hello, mut stream) = (s.recorded().await.remove(0), s.connect(HOST).await);
        for (second, byte) in hello[..7].iter().enumerate() {
            assert_eq!(stream.write_all(&[*byte]).await.is_ok(), second < 5, "after {second} s");
            pass(1_001).await;
        }
    };
    h13_stall_before_each_message, [Noise, Tls], Rejected(TimedOut), |s| {
        edit_each_flight(s, Vec::clear).await
    };
    h14_valid_certificate_with_huge_chain, [Tls], Rejected(Other), |s| {
        for copies in [150, 3_000] {
            let [chain, key] = s.authorities[0].issue(ATTACKER);
            s.dial(Scene::holder(s.certificates([chain.repeat(copies), key]))).await;
        }
    };
    h14_chain_that_loops, [Tls], Rejected(WrongCertificate), |s| {
        let [chain, key] = s.authorities[1].issue(ATTACKER);
        let chain = chain + &s.authorities[1].pem().repeat(40);
        s.dial(Scene::holder(s.certificates([chain, key]))).await;
    };
    h14_forged_chain_with_distinct_keys, [Tls], Rejected(WrongCertificate), |s| {
        let forged = [(); 9].map(|()| Authority::new("forged"));
        let [chain, key] = forged[0].issue(ATTACKER);
        let chain = chain + &forged.each_ref().map(Authority::pem).concat();
        let identity = Scene::holder(s.certificates([chain, key]));
        s.dial(Arc::clone(&identity)).await;
        answer(s, Some(identity)).await;
        assert_eq!(s.reasons().iter().filter(|reason| reason.contains("more than 3")).count(), 2);
    };
    h14_chain_at_the_limit, [Tls], Delivered(0), |s| s.dial(padded(s, 3)).await;
    h14_chain_above_the_limit, [Tls], Rejected(WrongCertificate), |s| {
        s.dial(padded(s, 4)).await;
        answer(s, Some(padded(s, 4))).await;
    };
    h15_handshake_versions_0_and_255, [Noise, Tls], Rejected(Incompatible), |s| {
        s.send_within(0, 0, &[]).await;
        s.send_within(255, 0, &[]).await;
    };
    h15_protocol_minimum_above_maximum, [Noise, Tls], Rejected(Incompatible), |s| {
        greet(s, |greeting| greeting.protocol_min = greeting.protocol_max + 1).await;
        assert!(s.reasons()[0].contains(&format!("this node {PROTOCOL_MIN} to {PROTOCOL_MAX}")));
    };
    h15_unknown_flag, [Noise, Tls], Rejected(Other), |s| s.send_within(1, 0x80, &[]).await;
    h15_noise_altered_on_the_path, [Noise], Rejected(WrongSecret), |s| {
        edit_each_flight(s, |bytes| bytes[20] ^= 1).await
    };
    h15_tls_altered_on_the_path, [Tls], Rejected(Other), |s| {
        edit_each_flight(s, |bytes| bytes[20] ^= 1).await
    };
    h16_first_message_twice, [Noise, Tls], Rejected(Other), |s| replay(s, &[0, 0]).await;
    h16_messages_out_of_order, [Noise, Tls], Rejected(Other), |s| replay(s, &[1, 0]).await;
    h16_replayed_noise, [Noise], Rejected(WrongSecret), |s| replay(s, &[0, 1]).await;
    h16_replayed_tls, [Tls], Rejected(Other), |s| replay(s, &[0, 1, 2]).await;
    h18_old_credentials_while_both_are_active, [Noise, Tls], Delivered(0), |s| {
        s.rotate(&[1, 0]);
        s.dial(s.attacker(&[0, 1])).await;
    };
    h18_new_credentials_while_both_are_active, [Noise, Tls], Delivered(0), |s| {
        s.rotate(&[0, 1]);
        s.dial(s.attacker(&[1, 0])).await;
    };
    h18_node_dials_with_its_first_credentials, [Noise, Tls], Delivered(0), |s| {
        s.rotate(&[1, 0]);
        answer(s, Some(s.attacker(&[1]))).await;
    };
    h18_removed_secret, [Noise], Rejected(WrongSecret), |s| dial_after_rotation(s).await;
    h18_removed_authority, [Tls], Rejected(WrongCertificate), |s| dial_after_rotation(s).await;
    h18_outdated_session_ends_on_request, [Noise, Tls], Ended(0), |s| {
        s.rotate(&[0, 1]);
        s.dial(s.attacker(&[1, 0])).await;
        assert_eq!(s.target.end_outdated_sessions(), [].into());
        s.rotate(&[0]);
        assert_eq!(s.open_connections().await, 1);
        assert_eq!(s.target.end_outdated_sessions(), [node(ATTACKER)].into());
    };
    h18_credentials_removed_during_the_handshake, [Noise, Tls], NoEvent, |s| {
        s.rotate(&[0, 1]);
        let remove = |flight, _: &mut _| if flight == 1 { s.rotate(&[0]) };
        let (stream, _) = s.shake(s.attacker(&[1, 0]), FIRST, remove).await;
        s.kept.push(stream);
    };
    h18_credentials_removed_while_the_node_dials, [Noise, Tls], NoEvent, |s| {
        s.rotate(&[1, 0]);
        answer_after(s, Some(s.attacker(&[1])), |s| s.rotate(&[0])).await;
    };
    h19_no_ticket_for_resumption_or_early_data, [Tls], Delivered(0), |s| {
        let tickets = Arc::new(ClientSessionMemoryCache::new(256));
        let resumption = Resumption::store(tickets.clone());
        configure(s, |client| (client.resumption, client.enable_early_data) = (resumption, true))
            .await;
        assert!(tickets.take_tls13_ticket(&SERVER_NAME.try_into().unwrap()).is_none());
    };
    h19_tls_1_2, [Tls], Rejected(Other), |s| {
        s.send(TLS_1_2_HELLO).await;
        let mut answer = [0; 7];
        s.kept[0].read_exact(&mut answer).await.unwrap();
        assert_eq!((answer[0], answer[6]), (0x15, 70), "the alert `protocol_version`");
    };
    h19_second_handshake_within_a_session, [Noise, Tls], Ended(0), |s| {
        // A node with a secret reads the preamble as the length of a record, and waits for it.
        let hello = s.recorded().await.remove(0).repeat(600);
        s.send_in_session(|_| hello).await;
    };
    h20_no_credentials_beyond_loopback, [Noise], NoEvent, |s| {
        let config = Config::new("shop", node("open"), "0.0.0.0:7000".parse().unwrap());
        let bound = Tcp::bind(Arc::new(s.net.host(4)), config).await;
        assert!(matches!(bound, Err(BindError::NoSecret { .. })));
    };

    w1_empty_handshake_message, [Noise, Tls], Rejected(Other), |s| {
        s.send_within(1, 0, &[0, 0]).await
    };
    w1_empty_record, [Noise, Tls], Ended(0), |s| s.send_records(&[b""]).await;
    w2_handshake_message_at_the_limit, [Noise, Tls], Rejected(TimedOut), |s| {
        s.send_within(1, 0, &4_096_u16.to_be_bytes()).await
    };
    w2_handshake_message_above_the_limit, [Noise, Tls], Rejected(Other), |s| {
        s.send_within(1, 0, &4_097_u16.to_be_bytes()).await;
        s.send_within(1, 0, &[0xff; 8]).await;
    };
    w2_frame_at_the_limit, [Noise, Tls], Delivered(1), |s| send_frame(s, FRAME_BYTES_MAX).await;
    w2_frame_above_the_limit, [Noise, Tls], Ended(0), |s| send_frame(s, FRAME_BYTES_MAX + 1).await;
    w5_record_cut_at_each_offset, [Noise, Tls], Ended(0), |s| {
        let identity = s.attacker(&[0]);
        for length in 0.. {
            let mut intruder = s.join(Arc::clone(&identity)).await;
            let record = intruder.record(FRAME);
            if length == record.len() {
                break;
            }
            write(&mut intruder.stream, &record[..length]).await;
            drop(intruder);
            pass(1).await;
        }
    };
    // The failure detector of the core ends a silent session.
    w5_silence_within_a_record, [Noise, Tls], Delivered(0), |s| {
        s.send_in_session(|intruder| Vec::from(&intruder.record(FRAME)[..10])).await
    };
    w5_piece_longer_than_its_record, [Noise, Tls], Ended(0), |s| {
        for cut in [&b"\x02"[..], b"\x02\x00", b"\x02\x00\x05abcd"] {
            s.send_records(&[cut]).await;
        }
    };
    w6_one_byte_in_each_read, [Noise, Tls], Delivered(2), |s| {
        let mut intruder = s.join(s.attacker(&[0])).await;
        for byte in [intruder.record(FRAME), intruder.record(FRAME)].concat() {
            write(&mut intruder.stream, &[byte]).await;
        }
        s.kept.push(intruder.stream);
    };
    w6_ten_records_in_one_read, [Noise, Tls], Delivered(10), |s| s.send_records(&[FRAME; 10]).await;
    w7_garbage_after_a_piece, [Noise, Tls], Ended(0), |s| {
        for garbage in [&b"?"[..], b"\x08\x00\x01a", b"\x82\x00\x01a", b"\x04\0\0\x02\0\x01a"] {
            s.send_records(&[&[FRAME, garbage].concat()]).await;
        }
    };
    w7_nothing_follows_the_last_record, [Noise, Tls], Ended(1), |s| {
        s.send_records(&[b"\x02\x00\x01a\x04\x00\x00", FRAME]).await
    };
    w8_flood_of_empty_frames, [Noise, Tls], Delivered(5_000), |s| {
        s.send_records(&[&b"\x02\x00\x00".repeat(5_000)]).await
    };
    w8_empty_pieces, [Noise, Tls], Ended(0), |s| {
        s.send_records(&[b"\x00\x00\x00"]).await;
        s.send_records(&[b"\x00\x00\x01a", b"\x02\x00\x00"]).await;
    };
    w9_acknowledgements_of_nothing, [Noise, Tls], Delivered(1), |s| {
        s.send_records(&[b"\x20\x00\x00", b"\x20\x00\x00", FRAME]).await
    };
    w11_switch_without_a_second_connection, [Noise, Tls], Ended(0), |s| {
        s.send_records(&[b"\x10\x00\x00", FRAME]).await
    };
    w12_wrong_tag, [Noise, Tls], Ended(0), |s| {
        s.send_in_session(|intruder| {
            let mut record = intruder.record(FRAME);
            *record.last_mut().unwrap() ^= 1;
            record
        })
        .await
    };

    r1_flood_of_silent_connections, [Noise, Tls], Rejected(TimedOut), |s| {
        assert_eq!(flood(s, 1_000, 100, &[]).await, 64)
    };
    r1_sessions_do_not_count_as_unauthenticated, [Noise], NoEvent, |s| {
        let mut peers = Vec::new();
        for host in 10..80 {
            peers.push(s.connect_honest(&format!("honest-{host}"), host).await);
        }
    };
    r2_flood_of_half_handshakes, [Noise, Tls], Rejected(TimedOut), |s| {
        let hello = s.recorded().await.remove(0);
        pass(250).await;
        assert_eq!(flood(s, 10_000, 100, &hello).await, 64);
    };
    r2_abandoned_handshakes_get_few_signatures, [Tls], NoEvent, |s| {
        assert_eq!(count_answers(s, 1).await, 8);
        assert_eq!(count_answers(s, 100).await, 64);
    };
    r2_garbage_keeps_no_place, [Noise, Tls], Rejected(Other), |s| {
        assert_eq!(flood(s, 100, 1, b"garbage").await, 0);
        s.connect_honest("honest-meanwhile", HOST).await;
    };
    r4_flood_from_one_address, [Noise, Tls], Rejected(TimedOut), |s| {
        let hello = s.recorded().await.remove(0);
        pass(250).await;
        assert_eq!(flood(s, 100, 1, &hello).await, 8);
        assert_eq!(flood(s, 100, 1, &[]).await, 8);
        s.connect_honest("honest-meanwhile", 4).await;
    };
    r7_peer_never_reads, [Noise, Tls], Ended(0), |s| {
        s.dial(s.attacker(&[0])).await;
        let frame = Blob::from(vec![7; FRAME_BYTES_MAX]);
        let send = |_| s.target.send(&node(ATTACKER), Lane::Bulk, frame.clone()).err();
        assert!(matches!((0..16).find_map(send), Some(SendError::QueueFull { .. })));
        // A driver does not see a stalled write, and ends the session on this error instead.
        if s.is_embedded {
            s.target.disconnect(&node(ATTACKER));
        }
        pass(5_000).await;
    };
    r10_sessions_replace_each_other, [Noise, Tls], Ended(0), |s| {
        let identity = s.attacker(&[0]);
        for _ in 0..20 {
            s.dial(Arc::clone(&identity)).await;
        }
        assert_eq!(s.open_connections().await, 1);
        s.kept.pop();
    };
    r13_flood_of_rejections_is_reported_rarely, [Noise, Tls], Rejected(Other), |s| {
        for _ in 0..100 {
            s.send(b"garbage").await;
        }
        assert_eq!(s.reasons().len(), 8);
    };
}

fn plain() -> Arc<Identity> {
    Arc::new(Identity::new(Greeting::new("shop", node(ATTACKER)), 7, Keyring::Plain))
}

fn params(name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    change(&mut params);
    params
}

fn set_unusable_certificates(scene: &Scene) {
    let [authority, other] = &scene.authorities;
    let trusted = scene.authorities[0].pem();
    let error = |[chain, key]: [String; 2], trusted: &str| {
        let credentials = Credentials::tls(chain, key, trusted);
        credentials.and_then(|credentials| scene.target.set_credentials(&credentials)).unwrap_err()
    };
    let [chain, key] = authority.issue(TARGET);
    let [_, other_key] = authority.issue(TARGET);
    let half = |text: &str| text[..text.len() / 2].to_owned();
    let malformed = |what| CredentialsError::Malformed { what };
    assert_eq!(error([half(&chain), key.clone()], &trusted), malformed("certificate"));
    assert_eq!(error([chain.clone(), half(&key)], &trusted), malformed("private key"));
    for trusted in [String::new(), trusted.clone() + &half(&other.pem())] {
        assert_eq!(error([chain.clone(), key.clone()], &trusted), malformed("authorities"));
    }
    assert_eq!(error([chain.clone(), other_key], &trusted), CredentialsError::OtherKey);

    let signed = |change: fn(&mut CertificateParams)| authority.sign(&params(TARGET, change));
    let for_servers = signed(|p| p.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth));
    for (pem, words) in [
        (authority.issue("y"), r#"but for the DNS names ["y"]"#),
        ([chain.clone(), chain.replace("CERTIFICATE", "PRIVATE KEY")], "P-256 or P-384"),
        (other.issue(TARGET), "trusted authority"),
        (signed(|params| params.not_after = date_time_ymd(2001, 1, 1)), "has expired"),
        (for_servers, "clientAuth"),
        ([chain.repeat(5), key.clone()], "more than 3"),
        ([chain.repeat(80), key], "16 KiB"),
    ] {
        let error = error(pem, &trusted);
        assert!(error.to_string().contains(words), "{error}");
    }
    for name in ["1", "10.0.0.1", "a@host"] {
        let error = scene.certificates(authority.issue(name)).check_name(&node(name)).unwrap_err();
        assert!(error.to_string().contains("no valid DNS name"), "{error}");
    }
}

/// Dials with valid credentials, and with a changed greeting.
async fn greet(scene: &mut Scene, change: impl FnOnce(&mut Greeting)) {
    let mut greeting = Greeting::new("shop", node(ATTACKER));
    change(&mut greeting);
    scene.dial(scene.identity(greeting, &[0])).await;
}

/// Dials with a changed certificate of the trusted authority.
async fn show(scene: &mut Scene, change: impl FnOnce(&mut CertificateParams)) {
    let pem = scene.authorities[0].sign(&params(ATTACKER, change));
    scene.dial(Scene::holder(scene.certificates(pem))).await;
}

/// Dials with a valid certificate, and with changed settings of TLS.
async fn configure(scene: &mut Scene, change: impl FnOnce(&mut rustls::ClientConfig)) {
    let mut certificates = scene.certificates(scene.authorities[0].issue(ATTACKER));
    change(Arc::make_mut(&mut certificates.client));
    scene.dial(Scene::holder(certificates)).await;
}

#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// Returns an attacker that shows a valid certificate, but signs with another key.
fn thief(scene: &Scene) -> Arc<Identity> {
    let [mut own, stolen] =
        [(); 2].map(|()| scene.certificates(scene.authorities[0].issue(ATTACKER)));
    let pair = CertifiedKey::new(stolen.own.cert.clone(), Arc::clone(&own.own.key));
    let resolver = Arc::new(SingleCertAndKey::from(pair));
    Arc::make_mut(&mut own.client).client_auth_cert_resolver = resolver.clone();
    Arc::make_mut(&mut own.server).cert_resolver = resolver;
    Scene::holder(own)
}

/// Returns an attacker with a valid certificate, and with `unused` certificates after it.
fn padded(scene: &Scene, unused: usize) -> Arc<Identity> {
    let [chain, key] = scene.authorities[0].issue(ATTACKER);
    Scene::holder(scene.certificates([chain + &scene.authorities[1].pem().repeat(unused), key]))
}

async fn dial_after_rotation(scene: &mut Scene) {
    scene.rotate(&[1]);
    scene.dial(scene.attacker(&[0, 1])).await;
}

/// Lets the target dial the attacker once. The attacker answers as `identity`, or else returns the
/// bytes of the target.
async fn answer(scene: &mut Scene, identity: Option<Arc<Identity>>) {
    answer_after(scene, identity, |_| ()).await;
}

/// Like [`answer`], but calls `before_verdict` while the target waits for the verdict.
async fn answer_after(
    scene: &mut Scene,
    identity: Option<Arc<Identity>>,
    before_verdict: fn(&Scene),
) {
    let net = scene.net.host(HOST);
    let (listener, address) = net.bind(net.address()).await.unwrap();
    let address = Address::new(address.to_string()).unwrap();
    scene.target.dial(&address);
    let (mut stream, _) = net.accept(&listener).await.unwrap();
    if let Some(identity) = identity {
        let mut handshake = Handshake::acceptor(identity, Entropy { key: [1; 32], nonce: 1 });
        if crate::greet::advance(&mut stream, &mut handshake, |_| Ok(())).await.is_ok() {
            before_verdict(scene);
            handshake.decide(&Verdict { admitted: true, sequence: 1, ..Verdict::default() });
            write(&mut stream, &handshake.take_output()).await;
        }
    } else {
        let mut hello = Vec::with_capacity(4 << 10);
        soon(stream.read_buf(&mut hello)).await.unwrap().unwrap();
        write(&mut stream, &hello).await;
    }
    pass(1).await;
    scene.target.hang_up(&address);
    scene.wait_for_linger().await;
    scene.kept.push(stream);
}

/// Dials once for each write of a handshake, and changes this write.
async fn edit_each_flight(scene: &mut Scene, change: fn(&mut Vec<u8>)) {
    for edited in 0..scene.flights() {
        let edit = |flight, bytes: &mut Vec<u8>| {
            if flight == edited {
                change(bytes);
            }
        };
        let (stream, _) = scene.shake(scene.attacker(&[0]), FIRST, edit).await;
        scene.kept.push(stream);
    }
}

/// Sends the writes of an earlier handshake in `order`.
async fn replay(scene: &mut Scene, order: &[usize]) {
    let flights = scene.recorded().await;
    scene.send(&order.iter().flat_map(|&at| flights[at].clone()).collect::<Vec<u8>>()).await;
}

/// Sends three valid records in `order`.
async fn send_in_order(scene: &mut Scene, order: &[usize]) {
    let mut intruder = scene.join(scene.attacker(&[0])).await;
    let records = [(); 3].map(|()| intruder.record(FRAME));
    for &at in order {
        write(&mut intruder.stream, &records[at]).await;
    }
    scene.kept.push(intruder.stream);
}

/// Sends one frame of `length` bytes.
async fn send_frame(scene: &mut Scene, length: usize) {
    let frame = vec![7; length];
    let piece = |bytes: &[u8]| [&[0][..], &(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let mut pieces: Vec<Vec<u8>> = frame.chunks(60_000).map(piece).collect();
    pieces.last_mut().unwrap()[0] = FRAME[0];
    scene.send_records(&pieces.iter().map(Vec::as_slice).collect::<Vec<_>>()).await;
}

/// Opens `count` connections from `hosts` addresses, and sends `bytes` on each. Returns how many
/// the target keeps open.
async fn flood(scene: &mut Scene, count: usize, hosts: u8, bytes: &[u8]) -> usize {
    for host in (HOST..HOST + hosts).cycle().take(count) {
        let mut stream = scene.connect(host).await;
        drop(stream.write_all(bytes).await);
        scene.kept.push(stream);
    }
    pass(200).await;
    scene.wait_for_linger().await;
    scene.open_connections().await
}

/// Starts and abandons 100 handshakes from `hosts` addresses, one in each millisecond. Returns how
/// many the target answers.
async fn count_answers(scene: &Scene, hosts: u8) -> usize {
    pass(250).await;
    let hello = scene.recorded().await.remove(0);
    let mut answers = 0;
    pass(250).await;
    for host in (HOST..HOST + hosts).cycle().take(100) {
        let mut stream = scene.connect(host).await;
        write(&mut stream, &hello).await;
        answers += stream.read(&mut [0]).await.unwrap();
    }
    answers
}
