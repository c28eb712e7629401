//! The second connection of a session. Node `a` dials `b`, and accepts no connections itself.

use std::mem;
use std::sync::{Arc, Mutex};

use ordu_core::transport::{Lane, Transport, TransportEvent};
use ordu_core::{Address, Blob};

use super::scene::{bind, node};
use crate::credentials::Credentials;
use crate::secret::Secret;
use crate::tcp::Tcp;
use crate::testing::{VirtualNet, pass};

/// A node that logs its events. Frames in lower case belong to the data plane. The frame "end" ends
/// its session.
struct Side {
    tcp: Arc<Tcp<VirtualNet>>,
    log: Arc<Mutex<Vec<String>>>,
}

impl Side {
    /// `messages` is the runtime of the second connections, if the node separates them.
    async fn start(net: VirtualNet, name: &str, messages: Option<VirtualNet>) -> Self {
        let side =
            Self { tcp: Arc::new(bind(net, name, secret(0).into()).await), log: Arc::default() };
        let (tcp, log) = (Arc::clone(&side.tcp), Arc::clone(&side.log));
        if let Some(net) = messages {
            let (own, log) = (Arc::downgrade(&tcp), Arc::clone(&log));
            tcp.separate_messages(Arc::new(net), move |peer, frame| {
                log.lock().unwrap().push(frame.to_string());
                own.upgrade().filter(|_| **frame == *b"end").inspect(|own| own.disconnect(peer));
                false
            });
        }
        tokio::spawn(async move {
            while let Some(event) = tcp.next().await {
                let kind = format!("{event:?}").split(' ').next().map(String::from);
                let TransportEvent::Frame { frame, .. } = event else {
                    log.lock().unwrap().extend(kind);
                    continue;
                };
                log.lock().unwrap().push(format!("queued {frame}"));
            }
        });
        side
    }

    fn send(&self, to: &str, frames: &[&str]) {
        for frame in frames {
            self.tcp.send(&node(to), Lane::Bulk, Blob::from(*frame)).unwrap();
        }
    }

    /// Lets `millis` pass, and takes the log.
    async fn log_after(&self, millis: u64) -> Vec<String> {
        pass(millis).await;
        mem::take(&mut self.log.lock().unwrap())
    }
}

async fn sides(net: &VirtualNet, messages_of_b: Option<VirtualNet>) -> [Side; 2] {
    let a = Side::start(net.host(1), "a", Some(net.host(1))).await;
    net.listeners.lock().unwrap().clear();
    [a, Side::start(net.host(2), "b", messages_of_b).await]
}

async fn connect([a, b]: [&Side; 2], address: &Address) {
    a.tcp.dial(address);
    assert_eq!([a.log_after(10).await, b.log_after(0).await], [["Connected"]; 2]);
}

async fn pair() -> (VirtualNet, Side, Side) {
    let net = VirtualNet::new();
    let [a, b] = sides(&net, Some(net.host(2))).await;
    connect([&a, &b], &b.tcp.local_address()).await;
    (net, a, b)
}

fn secret(first: u8) -> Secret {
    Secret::from_bytes(Vec::from_iter(first..first + 32)).unwrap()
}

fn connections(net: &VirtualNet) -> usize {
    *net.connections.lock().unwrap()
}

#[tokio::test(start_paused = true)]
async fn connection_opens_with_the_first_message_of_either_side() {
    let (burst, none): (&[&str], &[&str]) = (&["one", "two", "three"], &[]);
    for (of_a, of_b) in [(burst, none), (none, burst), (burst, burst)] {
        let (net, a, b) = pair().await;
        a.send("b", &["1 heartbeat"]);
        assert_eq!(b.log_after(60_000).await, ["queued 1 heartbeat"]);
        assert_eq!(connections(&net), 1, "an idle session has one connection");

        a.send("b", of_a);
        b.send("a", of_b);
        assert_eq!([b.log_after(10).await, a.log_after(0).await], [of_a, of_b]);
        b.send("a", &["later"]);
        assert_eq!(a.log_after(60_000).await, ["later"]);
        assert_eq!(connections(&net), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn next_session_gets_no_old_message_and_no_unused_connection() {
    let (net, a, b) = pair().await;
    a.send("b", &["end", "lost"]);
    assert_eq!(b.log_after(10).await, ["end", "Disconnected"]);
    assert_eq!(a.log_after(0).await, ["Disconnected"]);

    connect([&a, &b], &b.tcp.local_address()).await;
    assert_eq!((b.log_after(60_000).await.len(), connections(&net)), (0, 3));
    b.send("a", &["again"]);
    assert_eq!(a.log_after(10).await, ["again"]);
}

#[tokio::test(start_paused = true)]
async fn message_waits_for_its_connection_and_the_session_goes_on() {
    let (net, a, b) = pair().await;
    let listeners = mem::take(&mut *net.listeners.lock().unwrap());
    b.send("a", &["patient", "1 heartbeat"]);
    assert_eq!(a.log_after(60_000).await, ["queued 1 heartbeat"]);
    assert!(!b.tcp.prepare_messages(&node("a")));
    *net.listeners.lock().unwrap() = listeners;
    assert_eq!(a.log_after(60_000).await, ["patient"]);
    assert!(b.tcp.prepare_messages(&node("a")));
}

#[tokio::test(start_paused = true)]
async fn connection_finds_the_latest_address_behind_a_load_balancer() {
    let (net, balancer) = (VirtualNet::new(), Address::new("balancer:1").unwrap());
    let ([a, b], c) = (sides(&net, Some(net.host(2))).await, Side::start(net.host(3), "c", None));
    let lead = |address: &Address, side: &Side| {
        let mut listeners = net.listeners.lock().unwrap();
        let listener = listeners[side.tcp.local_address().as_str()].clone();
        listeners.insert(address.to_string(), listener);
    };
    let (old, new) = (b.tcp.local_address(), Address::new("new:1").unwrap());
    lead(&new, &b);
    b.tcp.advertise(new);
    net.listeners.lock().unwrap().remove(old.as_str());
    lead(&balancer, &b);
    connect([&a, &b], &balancer).await;
    let c = c.await;
    lead(&balancer, &c);
    a.send("b", &["hello"]);
    assert_eq!(b.log_after(10).await, ["hello"]);
    assert!(c.log_after(0).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn peer_without_separate_messages_gets_them_as_events() {
    let [a, b] = sides(&VirtualNet::new(), None).await;
    connect([&a, &b], &b.tcp.local_address()).await;
    a.send("b", &["there"]);
    b.send("a", &["back"]);
    assert_eq!([b.log_after(10).await, a.log_after(0).await], [["queued there"], ["queued back"]]);
}

#[tokio::test(start_paused = true)]
async fn session_is_outdated_with_the_secret_of_its_second_connection() {
    let (_, a, b) = pair().await;
    for side in [&a, &b] {
        side.tcp.set_credentials(&Credentials::secrets(secret(1), secret(0))).unwrap();
    }
    a.send("b", &["hello"]);
    assert_eq!(b.log_after(10).await, ["hello"]);
    b.tcp.set_credentials(&secret(0).into()).unwrap();
    assert_eq!(b.tcp.end_outdated_sessions(), [node("a")].into());
}

/// Only the tasks of a connection can close its socket.
#[tokio::test(start_paused = true)]
async fn blocked_runtime_keeps_few_ended_connections() {
    let (net, mut blocked) = (VirtualNet::new(), VirtualNet::new());
    blocked.is_blocked = true;
    let [a, b] = sides(&net, Some(blocked)).await;
    for ended in 0..70 {
        connect([&a, &b], &b.tcp.local_address()).await;
        let before = connections(&net);
        a.send("b", &["unread"]);
        pass(1_000).await;
        assert_eq!(connections(&net) == before + 1, ended < 64, "refused dials are repeated");
        b.tcp.disconnect(&node("a"));
        assert_eq!([a.log_after(10).await, b.log_after(0).await], [["Disconnected"]; 2]);
    }
}
