//! Each wrong configuration appears in the health report, and disappears with its cause.

use std::assert_matches;
use std::io::ErrorKind::{TimedOut, WouldBlock};
use std::io::{Write as _, copy, sink};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ordu::config::{Budget, Quorum, Rule, SeedFile};
use ordu::error::WaitError;
use ordu::inspect::{ExitReason, StartDelay};
use ordu::internal::inspect::{Problem, SeedFailure};
use ordu::{Node, NodeBuilder, Secret, SupervisorConfig};
use ordu_tests::rotation::{Generations, NEW, OLD};

use crate::harness::{Counter, Puppet, Rig, codes, pass, problems, started, wait_until};

const HEALTHY: [&str; 0] = [];

async fn strangers(node: &Node) -> Vec<&'static str> {
    node.health().await.rejected_peers.iter().map(Problem::code).collect()
}

/// Lets `guest` dial `host` over TCP, and checks the problem that each of them reports. Returns
/// the reason why the guest stops.
async fn check_refusal(
    host: NodeBuilder,
    guest: NodeBuilder,
    [at_host, at_guest]: [&str; 2],
) -> String {
    let host = started(host).await;
    assert_eq!(codes(&host).await, HEALTHY);
    let guest = guest.seeds([host.local_addr()]).start().await.unwrap();
    let error = guest.wait_ready().await.unwrap_err();
    let WaitError::Stopped { reason: Some(ExitReason::Refused { reason }) } = error else {
        panic!("{error}")
    };
    assert_eq!(host.members().len(), 1);
    assert_eq!(codes(&guest).await, ["stopped", at_guest]);
    wait_until("the refusal on the host", async || strangers(&host).await == [at_host]).await;
    assert_eq!(codes(&host).await, HEALTHY);
    assert!(host.health().await.is_ready, "a stranger does not affect readiness");
    host.abort().await;
    reason
}

fn with_secret(name: &str, secret: u8) -> NodeBuilder {
    let bytes = std::array::from_fn::<u8, 32, _>(|at| secret + at as u8);
    Node::builder(name).secret(Secret::from_bytes(bytes).unwrap())
}

#[tokio::test]
async fn wrong_secret_is_named_on_both_sides() {
    let reason = check_refusal(with_secret("a", 1), with_secret("b", 2), ["wrong-secret"; 2]).await;
    assert!(reason.contains("secret"), "{reason}");
    check_refusal(with_secret("a", 1), Node::builder("b"), ["wrong-secret"; 2]).await;
}

#[tokio::test]
async fn wrong_certificate_is_named_on_both_sides() {
    let all = Generations::authorities();
    let node = |name, of: &[usize]| Node::builder(name).credentials(all.credentials(name, of));
    // The guest refuses the host, the host refuses the guest, or only one has a certificate.
    for (host, guest) in [
        (node("a", &[OLD, NEW]), node("b", &[NEW])),
        (node("a", &[OLD]), node("b", &[NEW, OLD])),
        (node("a", &[OLD]), with_secret("b", 1)),
        (with_secret("a", 1), node("b", &[OLD])),
    ] {
        check_refusal(host, guest, ["wrong-certificate"; 2]).await;
    }
}

#[tokio::test]
async fn other_cluster_is_named() {
    // The key depends on the name of the cluster, so the host cannot read that name. A node without
    // a secret has that of its user.
    let nodes: [fn(&str) -> NodeBuilder; 2] =
        [|name| Node::builder(name), |name| with_secret(name, 1)];
    for node in nodes {
        let guest = node("b").cluster("bank");
        let reason = check_refusal(node("a"), guest, ["wrong-secret", "other-cluster"]).await;
        assert!(reason.contains("cluster"), "{reason}");
    }
}

#[tokio::test]
async fn seed_with_the_same_name_is_named_on_both_sides() {
    check_refusal(with_secret("a", 1), with_secret("a", 1), ["duplicate-name"; 2]).await;
}

#[tokio::test]
async fn stranger_has_one_entry_for_each_code() {
    let node = started(Node::builder("a")).await;
    for version in [254, 255] {
        let mut stream = TcpStream::connect(node.local_addr().as_str()).unwrap();
        stream.write_all(&[b'o', b'r', b'd', b'u', version, 1]).unwrap();
        let is_latest = |problem: &Problem| problem.to_string().contains(&format!(" {version}"));
        wait_until("the refusal", async || {
            node.health().await.rejected_peers.iter().any(is_latest)
        })
        .await;
    }
    assert_eq!((strangers(&node).await, codes(&node).await), (vec!["incompatible"], vec![]));
}

/// A node that has left closes its port.
///
/// Covers B136 in `tests/BEHAVIOURS.md`.
#[tokio::test]
async fn invalid_connections_are_closed_without_effect() {
    let node = started(with_secret("a", 1).child::<Counter>(())).await;
    let counter = node.supervisor().start::<Counter>(()).await.unwrap();
    let address = node.local_addr().to_string();
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 4_096], &[0; 64], b"\x00\x01x"] {
        let mut stranger = TcpStream::connect(&address).unwrap();
        let mut answer = Vec::new();
        stranger.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        // The node may close the connection before it has read everything.
        drop(stranger.write_all(garbage));
        let is_open = copy(&mut stranger, &mut answer)
            .is_err_and(|error| matches!(error.kind(), WouldBlock | TimedOut));
        assert!(!is_open && answer.is_empty(), "{garbage:?} gets the reply {answer:?}");
    }
    assert_eq!((counter.add(1).await, node.members().len()), (Ok(1), 1));

    node.leave().await.unwrap();
    node.wait_stopped().await;
    assert!(TcpStream::connect(address).is_err());
}

#[tokio::test]
async fn seed_with_another_protocol_is_named() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let seed = server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = server.accept().unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        drop(copy(&mut stream, &mut sink()));
    });
    let node = Node::builder("a").seeds([seed]).may_create_cluster(false).start().await.unwrap();
    node.wait_ready().await.unwrap_err();
    assert_eq!(codes(&node).await, ["stopped", "handshake-failed"]);
}

#[tokio::test(start_paused = true)]
async fn replaced_node_and_its_peer_report_the_duplicate_name() {
    let rig = Rig::new();
    let [a, first] = rig.pair(|node| node).await;
    let second = started(rig.node_at("b", "elsewhere", Arc::default()).seeds(["a"])).await;
    pass(10).await;
    assert_eq!(codes(&first).await, ["stopped", "duplicate-name"]);
    assert_eq!(problems(&a).await, [Problem::DuplicateName { node: first.id().clone() }]);
    pass(30).await;

    // A quick restart is no duplicate.
    second.abort().await;
    started(rig.node("b").seeds(["a"])).await;
    pass(5).await;
    assert_eq!(codes(&a).await, HEALTHY);
}

#[tokio::test(start_paused = true)]
async fn incompatible_peer_is_reported_until_it_joins() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    let b = rig.node("b").seeds(["a"]).conflict_rule(Rule::newest()).start().await.unwrap();
    pass(1).await;
    assert_eq!(codes(&a).await, ["incompatible"]);
    b.abort().await;
    started(rig.node("b").seeds(["a"])).await.wait_converged().await.unwrap();
    assert_eq!(codes(&a).await, HEALTHY);

    // A node with another rule stops, and its reason names both rules.
    let c = rig.node("c").seeds(["a"]).conflict_rule(Rule::newest()).start().await.unwrap();
    let Some(ExitReason::Refused { reason }) = c.wait_stopped().await else {
        panic!("the node stopped for another reason")
    };
    assert!(reason.contains("newest/1") && reason.contains("oldest/1"), "{reason}");
    assert_eq!(a.members().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn misspelt_seed_is_named_until_a_peer_appears() {
    let rig = Rig::new();
    let a = rig.node("a").seeds(["bb"]).start().await.unwrap();
    pass(1).await;
    let health = a.health().await;
    assert_eq!((health.is_alive, health.is_ready, codes(&a).await), (true, false, vec!["joining"]));

    a.wait_ready().await.unwrap();
    let found = problems(&a).await;
    let [alone @ Problem::Alone { seeds }] = &found[..] else { panic!("{found:?}") };
    assert_eq!(seeds[0].failure, SeedFailure::NotListening);
    assert!(alone.to_string().contains("(bb: nothing listens on this port)"), "{alone}");

    started(rig.node("b").seeds(["a"])).await;
    assert_eq!(codes(&a).await, HEALTHY);
}

#[tokio::test]
async fn failing_discovery_is_reported_until_it_works() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("seeds");
    let a = started(Node::builder("a")).await;
    let b = Node::builder("b").discover(SeedFile::new(&path)).may_create_cluster(false);
    let b = b.start().await.unwrap();
    wait_until("the failure", async || codes(&b).await == ["joining", "discovery-fails"]).await;
    std::fs::write(&path, a.local_addr().as_str()).unwrap();
    wait_until("the recovery", async || codes(&b).await.is_empty()).await;
    tokio::join!(a.abort(), b.abort());
}

#[tokio::test(start_paused = true)]
async fn clocks_are_reported_while_they_differ() {
    let rig = Rig::new();
    let ahead_ms = Arc::new(AtomicU64::new(2_000));
    let a = started(rig.node("a")).await;
    let b = started(rig.node_at("b", "b", Arc::clone(&ahead_ms)).seeds(["a"])).await;
    for (node, expected) in [(&a, 2_000), (&b, -2_000)] {
        let found = problems(node).await;
        let [Problem::ClockSkew { ahead_ms, .. }] = found[..] else { panic!("{found:?}") };
        assert!(ahead_ms.abs_diff(expected) < 100, "{found:?}");
    }
    ahead_ms.store(400, Ordering::Relaxed);
    pass(11).await;
    assert_eq!([codes(&a).await, codes(&b).await], [HEALTHY; 2]);
}

#[tokio::test(start_paused = true)]
async fn split_lacks_quorums() {
    let rig = Rig::new();
    let configure = |node: NodeBuilder| {
        let tills = SupervisorConfig::with_quorum("tills", Quorum::Voters);
        node.voters(["a", "b"]).supervisor(SupervisorConfig::exclusive("pay")).supervisor(tills)
    };
    let [a, b] = rig.pair(configure).await;
    assert_eq!(codes(&a).await, HEALTHY);

    rig.hub().cut(a.id(), b.id());
    pass(10).await;
    let no_quorum = |name: &str| Problem::NoQuorum { supervisor: name.into(), up: 1, of: 2 };
    let down = Problem::MembersDown { nodes: vec![b.id().clone()] };
    let expected = [no_quorum("pay"), no_quorum("tills"), down];
    assert_eq!(problems(&a).await, expected);
    assert!(a.health().await.is_alive, "liveness does not depend on the cluster");

    rig.hub().heal();
    pass(10).await;
    assert_eq!(codes(&a).await, HEALTHY);
}

#[tokio::test(start_paused = true)]
async fn children_are_reported_while_they_cannot_run() {
    let rig = Rig::new();
    let a = started(rig.node("a")).await;
    let b = started(rig.node("b").child::<Puppet>(()).seeds(["a"])).await;
    let start = a.supervisor().start::<Puppet>(());
    let child = start.budget(Budget { failures: 0, nodes: 1, ..Budget::default() }).await.unwrap();
    child.fail().send_at_most_once().await.unwrap();
    pass(2).await;
    let supervisor = "default".to_owned();
    let children = vec![child.as_handle().child_id().unwrap()];
    let quarantined = Problem::Quarantined {
        supervisor: supervisor.clone(),
        count: 1,
        children: children.clone(),
        name: None,
        reason: "as ordered".into(),
    };
    assert_eq!(problems(&a).await, [quarantined]);
    let machine = a.fresh_stats().await.machine;
    let totals = b.stats().totals;
    assert_eq!((machine.quarantined, totals.quarantines, totals.failures), (1, 1, 1));
    a.supervisor().release(child.as_handle().child_id().unwrap()).await.unwrap();
    pass(2).await;
    assert_eq!(codes(&a).await, HEALTHY);

    assert_eq!(b.leave().await, Ok(()));
    pass(1).await;
    let name = None;
    let kind = "puppet".to_owned();
    let stranded = Problem::Stranded { supervisor, count: 1, children, name, kind };
    assert_eq!(problems(&a).await, [stranded]);
    assert_eq!((a.fresh_stats().await.machine.stranded, b.stats().totals.lost_states), (1, 0));
    assert_eq!(problems(&b).await, [Problem::Stopped { reason: Some(ExitReason::Left) }]);
    assert!(!b.health().await.is_alive);

    started(rig.node("c").child::<Puppet>(()).seeds(["a"])).await;
    pass(1).await;
    assert_eq!(codes(&a).await, HEALTHY);
}

#[tokio::test(start_paused = true)]
async fn children_wait_and_are_reported_while_too_few_members_are_up() {
    let rig = Rig::new();
    let node = |name| rig.node(name).child::<Puppet>(()).configure(|config| config.min_members = 2);
    let a = started(node("a")).await;
    let start = a.supervisor().ensure::<Puppet>("early", ());
    let early = start.timeout(Duration::from_secs(1)).await;
    assert_matches!(early, Err(ordu::error::StartChildError::TimedOut { .. }));
    let found = problems(&a).await;
    let [Problem::Delayed { count: 1, delay: StartDelay::TooFewMembers, .. }] = found[..] else {
        panic!("{found:?}")
    };

    started(node("b").seeds(["a"])).await;
    pass(2).await;
    a.supervisor().get::<Puppet>("early").sleep(0).fail_fast().await.unwrap();
    assert_eq!(codes(&a).await, HEALTHY);
}

#[tokio::test(start_paused = true)]
async fn full_journal_is_reported_until_it_has_room() {
    let a =
        started(Rig::new().node("a").configure(|config| config.max_journal_bytes = 1 << 20)).await;
    let registry = a.registry();
    let mut count = 0;
    while registry.put_meta(format!("key/{count}"), vec![7; 60_000]).await.is_ok() {
        count += 1;
    }
    assert_eq!(codes(&a).await, ["journal-full"]);
    for number in 0..count {
        registry.delete_meta(format!("key/{number}")).await.unwrap();
    }
    assert_eq!(codes(&a).await, HEALTHY);
}

/// A child that starts between its crashes is reported, until it has run for 30 s.
#[tokio::test(start_paused = true)]
async fn crashing_child_is_reported_until_it_recovers() {
    let a = started(Rig::new().node("a").child::<Puppet>(())).await;
    let child = a.supervisor().ensure::<Puppet>("pinocchio", ()).await.unwrap();
    for _ in 0..3 {
        assert_eq!(codes(&a).await, HEALTHY);
        child.fail().send_at_most_once().await.unwrap();
        pass(20).await;
    }
    let failing = Problem::Failing {
        supervisor: "default".into(),
        kind: "puppet".into(),
        count: 1,
        children: vec![child.as_handle().child_id().unwrap()],
        name: Some("pinocchio".into()),
        reason: "as ordered".into(),
    };
    assert!(failing.to_string().contains("most recently pinocchio"), "{failing}");
    assert_eq!(problems(&a).await, [failing]);
    pass(12).await;
    assert_eq!(codes(&a).await, HEALTHY);
}
