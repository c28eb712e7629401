//! The second connection of a session. Node `a` dials `b`, and accepts no connections itself.

use std::mem;
use std::sync::{Arc, Mutex};

use ordu_core::transport::{Lane, Transport, TransportEvent};
use ordu_core::{Address, Blob, Credentials, Secret};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::scene::{bind, node};
use crate::net::Net;
use crate::tcp::Tcp;
use crate::testing::{VirtualNet, pass};

/// A node that logs its events. Frames in lower case belong to the data plane. The frame "end" ends
/// its session.
struct Side {
    tcp: Arc<Tcp<VirtualNet>>,
    log: Arc<Mutex<Vec<String>>>,
    /// The node handles no queued frame while a test holds this lock.
    pause: Arc<tokio::sync::Mutex<()>>,
}

impl Side {
    /// `messages` is the runtime of the second connections, if the node separates them.
    async fn start(net: VirtualNet, name: &str, messages: Option<VirtualNet>) -> Self {
        let tcp = Arc::new(bind(net, name, secret(0).into()).await);
        let side = Self { tcp, log: Arc::default(), pause: Arc::default() };
        let pause = Arc::clone(&side.pause);
        let tcp = Arc::clone(&side.tcp);
        let log = Arc::clone(&side.log);
        if let Some(net) = messages {
            let own = Arc::downgrade(&tcp);
            let log = Arc::clone(&log);
            tcp.separate_messages(Arc::new(net), move |peer, frame| {
                log.lock().unwrap().push(text(frame));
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
                drop(pause.lock().await);
                // A long frame takes time, in which other frames could overtake it.
                if 1_000 < frame.len() {
                    pass(1).await;
                }
                log.lock().unwrap().push(format!("queued {}", text(&frame)));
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

/// Returns the text of `frame`, without the zeros that pad it.
fn text(frame: &Blob) -> String {
    frame.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect()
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
    let burst: &[&str] = &["one", "two", "three"];
    let none: &[&str] = &[];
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
async fn messages_use_the_first_connection_until_the_second_opens() {
    let (net, a, b) = pair().await;
    let listeners = mem::take(&mut *net.listeners.lock().unwrap());
    b.send("a", &["call", "1 heartbeat"]);
    assert_eq!(a.log_after(260).await, ["queued 1 heartbeat", "queued call"]);
    a.send("b", &["reply"]);
    assert_eq!(b.log_after(1).await, ["queued reply"]);

    pass(60_000).await;
    assert!(a.tcp.shared_connections()[0].1.contains("refused"));
    assert!(b.tcp.shared_connections()[0].1.contains("has not arrived"));
    *net.listeners.lock().unwrap() = listeners;
    pass(3_000).await;
    a.send("b", &["there"]);
    b.send("a", &["back"]);
    assert_eq!([b.log_after(1).await, a.log_after(0).await], [["there"], ["back"]]);
    assert_eq!([a.tcp.shared_connections(), b.tcp.shared_connections()], [[], []]);
}

/// The frames are longer than a record, and the receivers fall behind.
#[tokio::test(start_paused = true)]
async fn messages_keep_their_order_while_they_change_the_connection() {
    let (net, a, b) = pair().await;
    let listeners = mem::take(&mut *net.listeners.lock().unwrap());
    let pauses = [a.pause.lock().await, b.pause.lock().await];
    let names = Vec::from_iter((0..70).map(|number| format!("message {number}")));
    for name in &names {
        let frame = name.clone() + &"\0".repeat(100_000);
        a.send("b", &[&frame]);
        b.send("a", &[&frame]);
    }
    pass(1_000).await;
    *net.listeners.lock().unwrap() = listeners;
    pass(3_000).await;
    drop(pauses);

    for side in [&a, &b] {
        let log = side.log_after(1_000).await;
        assert_eq!([&log[0], &log[69]], ["queued message 0", "message 69"]);
        assert_eq!(Vec::from_iter(log.iter().map(|line| line.replace("queued ", ""))), names);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_and_bulk_frames_take_turns_on_the_first_connection() {
    let (net, a, b) = pair().await;
    net.listeners.lock().unwrap().clear();
    a.send("b", &["first"]);
    assert_eq!(b.log_after(260).await, ["queued first"]);
    a.send("b", &["one", "two", "1", "2"]);
    assert_eq!(b.log_after(10).await, ["queued 1", "queued one", "queued 2", "queued two"]);
}

#[tokio::test(start_paused = true)]
async fn connection_finds_the_latest_address_behind_a_load_balancer() {
    let net = VirtualNet::new();
    let balancer = Address::new("balancer:1").unwrap();
    let [a, b] = sides(&net, Some(net.host(2))).await;
    let c = Side::start(net.host(3), "c", None);
    let lead = |address: &Address, side: &Side| {
        let mut listeners = net.listeners.lock().unwrap();
        let listener = listeners[side.tcp.local_address().as_str()].clone();
        listeners.insert(address.to_string(), listener);
    };
    let old = b.tcp.local_address();
    let new = Address::new("new:1").unwrap();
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
    let net = VirtualNet::new();
    let mut blocked = VirtualNet::new();
    blocked.is_blocked = true;
    let [a, b] = sides(&net, Some(blocked)).await;
    for ended in 0..70 {
        connect([&a, &b], &b.tcp.local_address()).await;
        let before = connections(&net);
        a.send("b", &["unread"]);
        pass(1_000).await;
        assert_eq!(connections(&net) == before + 1, ended < 64, "refused dials are repeated");
        assert_eq!(b.log_after(0).await == ["queued unread"], 64 <= ended);
        b.tcp.disconnect(&node("a"));
        assert_eq!([a.log_after(10).await, b.log_after(0).await], [["Disconnected"]; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn lost_verdict_delays_no_message_and_leads_to_a_new_session() {
    let (net, a, b) = pair().await;
    let far = net.connect(b.tcp.local_address().as_str()).await.unwrap();
    let listeners = mem::take(&mut *net.listeners.lock().unwrap());
    let (proxy, _) = net.bind(net.host(2).address()).await.unwrap();
    a.send("b", &["call"]);
    let mut ends = [net.accept(&proxy).await.unwrap().0, far];
    for _ in 0..3 {
        let mut message = Vec::with_capacity(4 << 10);
        ends[0].read_buf(&mut message).await.unwrap();
        ends[1].write_all(&message).await.unwrap();
        ends.reverse();
    }
    assert_eq!(b.log_after(260).await, ["queued call"]);
    b.send("a", &["reply"]);
    assert_eq!(a.log_after(1).await, ["queued reply"]);

    *net.listeners.lock().unwrap() = listeners;
    assert_eq!([a.log_after(6_000).await, b.log_after(0).await], [["Disconnected"]; 2]);
}

/// Returns a pair with an open second connection, and the wire of that connection.
async fn pair_with_wire() -> (Side, Side, Arc<tokio::sync::Mutex<()>>) {
    let mut net = VirtualNet::new();
    let wires = Arc::clone(net.wires.insert(Arc::default()));
    let [a, b] = sides(&net, Some(net.host(2))).await;
    connect([&a, &b], &b.tcp.local_address()).await;
    a.send("b", &["first"]);
    assert_eq!(b.log_after(10).await, ["first"]);
    let wire = Arc::clone(&wires.lock().unwrap()[1]);
    (a, b, wire)
}

#[tokio::test(start_paused = true)]
async fn stalled_connection_is_replaced_and_rests_for_a_while() {
    for is_sent_by_dialer in [true, false] {
        let (a, b, wire) = pair_with_wire().await;
        let _cut = wire.lock().await;
        assert!(b.log_after(60_000).await.is_empty(), "nothing is missing yet");
        let (sender, receiver, to) = if is_sent_by_dialer { (&a, &b, "b") } else { (&b, &a, "a") };
        sender.send(to, &["lost"]);
        assert_eq!(receiver.log_after(2_200).await[0], "Disconnected");

        a.tcp.dial(&b.tcp.local_address());
        pass(1_000).await;
        sender.send(to, &["shared"]);
        assert_eq!(receiver.log_after(300).await.last().unwrap(), "queued shared");
        assert!(receiver.tcp.shared_connections()[0].1.contains("stalled"));

        pass(40_000).await;
        sender.send(to, &["separate"]);
        assert_eq!(receiver.log_after(1).await, ["separate"]);
        assert_eq!([a.tcp.shared_connections(), b.tcp.shared_connections()], [[], []]);
    }
}

/// The frame takes over a minute, and the reader gets a piece of it each second.
#[tokio::test(start_paused = true)]
async fn slow_connection_is_kept() {
    let (a, b, wire) = pair_with_wire().await;
    let mut cut = wire.lock().await;
    a.send("b", &[&format!("long{}", "\0".repeat(70_000))]);
    for _ in 0..80 {
        pass(1_000).await;
        drop(cut);
        cut = wire.lock().await;
    }
    drop(cut);
    assert_eq!(b.log_after(1_000).await, ["long"]);
}

/// To the tasks, a jump of the clock is the same as a runtime that was blocked.
#[tokio::test(start_paused = true)]
async fn connection_outlasts_a_blocked_runtime() {
    let (a, b, wire) = pair_with_wire().await;
    let cut = wire.lock().await;
    a.send("b", &["waiting"]);
    pass(700).await;
    tokio::time::advance(std::time::Duration::from_secs(8)).await;
    pass(1).await;
    drop(cut);
    assert_eq!(b.log_after(10_000).await, ["waiting"]);
}
