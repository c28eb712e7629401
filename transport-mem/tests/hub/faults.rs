//! Tests of the faults that a [`Hub`] and a [`Faulty`] transport inject.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::{Lane, Runtime, Transport, TransportEvent};
use ordu_core::{Address, Blob, NodeId};
use ordu_transport_mem::{BindError, Config, Faulty, Hub, Mem};
use ordu_transport_tcp::TokioNet;

const QUIET: Duration = Duration::from_millis(200);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn config(name: &str) -> Config {
    let address = Address::new(format!("mem:{name}")).unwrap();
    Config { cluster: String::from("shop"), node: node(name), address }
}

fn mem(hub: &Hub, name: &str) -> Mem {
    Mem::bind(hub, Arc::new(TokioNet::current()), config(name)).unwrap()
}

/// Returns the next event, or `None` after [`QUIET`].
async fn event(transport: &dyn Transport) -> Option<TransportEvent> {
    tokio::time::timeout(QUIET, transport.next()).await.ok().flatten()
}

/// Returns a hub with the connected nodes `a` and `b`.
async fn pair(seed: u64) -> (Hub, Mem, Mem) {
    let hub = Hub::new(seed);
    let a = mem(&hub, "a");
    let b = mem(&hub, "b");
    a.dial(&b.local_address());
    assert_eq!((a.next().await, b.next().await), (connected("b"), connected("a")));
    (hub, a, b)
}

fn connected(name: &str) -> Option<TransportEvent> {
    Some(TransportEvent::Connected { peer: node(name) })
}

fn disconnected(name: &str) -> Option<TransportEvent> {
    Some(TransportEvent::Disconnected { peer: node(name) })
}

fn frame(from: &str, text: &str) -> Option<TransportEvent> {
    Some(TransportEvent::Frame { peer: node(from), frame: Blob::from(text) })
}

fn send(from: &dyn Transport, to: &str, text: &str) {
    from.send(&node(to), Lane::Control, Blob::from(text)).unwrap();
}

#[tokio::test]
async fn silent_cut_drops_frames_without_events() {
    let (hub, a, b) = pair(1).await;
    hub.cut(&node("a"), &node("b"));
    send(&a, "b", "lost");
    send(&b, "a", "lost");
    assert_eq!((event(&a).await, event(&b).await), (None, None));

    hub.heal();
    send(&a, "b", "found");
    assert_eq!(event(&b).await, frame("a", "found"));
}

#[tokio::test]
async fn one_way_cut_keeps_the_other_direction() {
    let (hub, a, b) = pair(1).await;
    hub.cut_one_way(&node("a"), &node("b"));
    send(&a, "b", "lost");
    send(&b, "a", "heard");
    assert_eq!(event(&a).await, frame("b", "heard"));
    assert_eq!(event(&b).await, None);
}

#[tokio::test]
async fn severed_nodes_disconnect_and_reconnect_after_heal() {
    let (hub, a, b) = pair(1).await;
    hub.sever(&node("a"), &node("b"));
    assert_eq!(event(&a).await, disconnected("b"));
    assert_eq!(event(&b).await, disconnected("a"));
    a.dial(&b.local_address());
    assert_eq!(event(&a).await, None, "a dial behind a cut reports nothing");

    hub.heal_between(&node("a"), &node("b"));
    assert_eq!(a.next().await, connected("b"));
    assert_eq!(b.next().await, connected("a"));
}

#[tokio::test]
async fn session_ended_during_cut_is_half_open() {
    let (hub, a, b) = pair(1).await;
    hub.cut(&node("a"), &node("b"));
    a.disconnect(&node("b"));
    assert_eq!(event(&a).await, disconnected("b"));
    assert_eq!(event(&b).await, None, "b cannot notice during the cut");

    hub.heal();
    send(&b, "a", "probe");
    assert_eq!(event(&b).await, disconnected("a"));
    assert_eq!(event(&a).await, None, "a frame of an ended session must be dropped");
}

#[tokio::test]
async fn restarted_node_replaces_its_old_session() {
    let (hub, a, b) = pair(1).await;
    hub.cut(&node("a"), &node("b"));
    hub.kill(&node("a"));
    assert_eq!(a.next().await, None, "a was killed");
    assert_eq!(event(&b).await, None, "b cannot notice during the cut");

    hub.heal();
    let a = mem(&hub, "a");
    a.dial(&b.local_address());
    assert_eq!(a.next().await, connected("b"));
    assert_eq!(b.next().await, disconnected("a"));
    assert_eq!(b.next().await, connected("a"));
    send(&b, "a", "welcome back");
    assert_eq!(event(&a).await, frame("b", "welcome back"));
}

#[tokio::test]
async fn killed_node_disconnects_and_refuses_dials() {
    let (hub, a, b) = pair(1).await;
    hub.kill(&node("b"));
    assert_eq!(b.next().await, None);
    assert_eq!(event(&a).await, disconnected("b"));
    a.dial(&b.local_address());
    let refused = TransportEvent::Refused { address: b.local_address() };
    assert_eq!(event(&a).await, Some(refused));

    // Dropping the killed transport does not affect its successor.
    let successor = mem(&hub, "b");
    drop(b);
    assert_eq!(a.next().await, connected("b"));
    assert_eq!(successor.next().await, connected("a"));
}

#[tokio::test]
async fn slow_link_delays_frames_in_order() {
    let (hub, a, b) = pair(1).await;
    let delay = Duration::from_millis(60);
    let clock = TokioNet::current();
    hub.delay(&node("a"), &node("b"), delay);
    let sent_at = clock.now();
    send(&a, "b", "first");
    hub.delay(&node("a"), &node("b"), Duration::ZERO);
    send(&a, "b", "second");
    assert_eq!(b.next().await, frame("a", "first"));
    let took = clock.now().since(sent_at);
    assert!(took >= delay, "it took {took:?}");
    assert_eq!(b.next().await, frame("a", "second"));
}

#[tokio::test]
async fn lossy_link_drops_the_configured_share() {
    for (permille, lost) in [(0, 0..=0), (300, 500..=700), (1_000, 2_000..=2_000)] {
        let (hub, a, b) = pair(7).await;
        hub.lose(&node("a"), &node("b"), permille);
        for _ in 0..2_000 {
            send(&a, "b", "perhaps");
        }
        tokio::time::sleep(QUIET).await;
        let mut arrived = 0;
        while event(&b).await.is_some() {
            arrived += 1;
        }
        assert!(lost.contains(&(2_000 - arrived)), "{arrived} arrived at {permille} ‰");
    }
}

#[tokio::test]
async fn address_in_use_cannot_be_bound() {
    let hub = Hub::new(1);
    let a = mem(&hub, "a");
    let again = Mem::bind(&hub, Arc::new(TokioNet::current()), config("a"));
    let taken = BindError::AddrInUse { address: a.local_address() };
    assert_eq!(again.map(|_| ()).unwrap_err(), taken);
    drop(a);
    mem(&hub, "a").close().await;
    mem(&hub, "a");
}

#[tokio::test]
async fn faulty_transport_drops_frames_until_healed() {
    let (_hub, a, b) = pair(1).await;
    let a = Faulty::new(a);
    let control = a.control();

    control.cut(&[node("b")]);
    send(&a, "b", "lost");
    send(&b, "a", "lost as well");
    assert_eq!((event(&a).await, event(&b).await), (None, None));

    control.heal();
    send(&a, "b", "there");
    send(&b, "a", "and back");
    assert_eq!(event(&b).await, frame("a", "there"));
    assert_eq!(event(&a).await, frame("b", "and back"));
}
