//! Discovery through a real name server.

#![cfg(feature = "dns")]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real sockets take real time")]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{Record, RecordType};
use ordu::config::{Discovery, DnsSeeds};
use ordu::{Node, NodeBuilder, Secret};
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::{Instant, sleep};

/// The limit of every wait, sized for slow machines.
const TIMEOUT: Duration = Duration::from_secs(30);

const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

fn describe(node: &str, listen: SocketAddr) -> NodeBuilder {
    let secret = Secret::from_bytes((0..32).collect::<Vec<u8>>()).unwrap();
    Node::builder(node).secret(secret).listen(listen)
}

async fn wait_for_members(node: &Node, members: usize) {
    let deadline = Instant::now() + TIMEOUT;
    while node.members().len() != members {
        assert!(Instant::now() < deadline, "{} sees {:?}", node.id(), node.members());
        sleep(Duration::from_millis(10)).await;
    }
}

/// A minimal name server on UDP. It answers every address query for `NAME` with the same addresses.
struct NameServer {
    address: SocketAddr,
    ips: Arc<Mutex<Vec<IpAddr>>>,
    asked: Arc<Mutex<u64>>,
}

/// Returns the response code for a type of query, or `None` to drop the query.
type Fault = fn(RecordType) -> Option<ResponseCode>;

const NAME: &str = "shop.test.";

impl NameServer {
    async fn start(ips: &[IpAddr]) -> Self {
        Self::with_fault(ips, |_| Some(ResponseCode::NoError)).await
    }

    async fn with_fault(ips: &[IpAddr], fault: Fault) -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let ips = Arc::new(Mutex::new(ips.to_vec()));
        let asked = Arc::new(Mutex::new(0));
        let known = Arc::clone(&ips);
        let count = Arc::clone(&asked);
        tokio::spawn(async move {
            let mut question = [0; 512];
            loop {
                let Ok((length, from)) = socket.recv_from(&mut question).await else { continue };
                let answer = answer(&question[..length], &known.lock().unwrap(), fault);
                let Some(answer) = answer else { continue };
                *count.lock().unwrap() += 1;
                socket.send_to(&answer, from).await.unwrap();
            }
        });
        Self { address, ips, asked }
    }

    fn set(&self, ips: &[IpAddr]) {
        *self.ips.lock().unwrap() = ips.to_vec();
    }

    fn seeds(&self, port: u16) -> DnsSeeds {
        DnsSeeds::new(NAME, port).name_server(self.address).interval(LOOKUP_INTERVAL)
    }
}

fn answer(question: &[u8], ips: &[IpAddr], fault: Fault) -> Option<Vec<u8>> {
    const HOUR_S: u32 = 3_600;
    let mut message = Message::from_vec(question).unwrap().into_response();
    let query = message.queries[0].clone();
    message.metadata.response_code = fault(query.query_type)?;
    if message.metadata.response_code != ResponseCode::NoError {
        // An error has no records.
    } else if query.name.to_lowercase().to_string() == NAME && !ips.is_empty() {
        let all = ips.iter().map(|&ip| Record::from_rdata(query.name.clone(), HOUR_S, ip.into()));
        message.add_answers(all.filter(|record: &Record| record.record_type() == query.query_type));
    } else {
        message.metadata.response_code = ResponseCode::NXDomain;
    }
    message.metadata.authoritative = true;
    message.metadata.recursion_available = true;
    message.to_vec().ok()
}

fn loopback(last: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, last).into()
}

/// Returns a port that is free on the loopback addresses 1 to 3.
async fn free_port() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    listener.local_addr().unwrap().port()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(target_os = "macos", ignore = "macOS lacks the addresses 127.0.0.2 and 127.0.0.3")]
async fn nodes_discover_each_other_through_dns() {
    let server = NameServer::start(&[]).await;
    let port = free_port().await;
    let pod = |node: &str, last: u8| {
        let listen = SocketAddr::new(loopback(last), port);
        describe(node, listen).discover(server.seeds(port))
    };

    // The name has no addresses at first. Each lookup ignores cached responses, so the TTL of one
    // hour does not delay the discovery.
    let error = server.seeds(port).discover().await.unwrap_err();
    assert!(error.to_string().starts_with("cannot resolve \"shop.test.\": "), "{error}");
    let a = pod("a", 1).start().await.unwrap();
    let b = pod("b", 2).start().await.unwrap();
    server.set(&[loopback(1), loopback(2)]);
    wait_for_members(&a, 2).await;
    wait_for_members(&b, 2).await;

    // A third node joins, although the response also contains its own address and an unused one.
    server.set(&[loopback(1), loopback(2), loopback(3), loopback(4)]);
    let c = pod("c", 3).start().await.unwrap();
    for node in [&a, &b, &c] {
        wait_for_members(node, 3).await;
    }
    assert!(4 < *server.asked.lock().unwrap());
    for node in [a, b, c] {
        node.abort().await;
    }
}

#[tokio::test]
async fn ipv4_and_ipv6_addresses_are_sorted() {
    let mut ips = vec![IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1]), loopback(2), loopback(1)];
    let server = NameServer::start(&ips).await;
    for _ in 0..2 {
        let found = server.seeds(4000).discover().await.unwrap();
        let found: Vec<&str> = found.iter().map(|address| address.as_str()).collect();
        assert_eq!(found, ["127.0.0.1:4000", "127.0.0.2:4000", "[::1]:4000"]);
        ips.reverse();
        server.set(&ips);
    }
}

/// The resolver gives up on a query only after 9 s.
#[tokio::test]
async fn lost_or_failed_ipv6_answer_does_not_hold_up_the_lookup() {
    let lost: Fault = |of| (of == RecordType::A).then_some(ResponseCode::NoError);
    let failed: Fault =
        |of| Some(if of == RecordType::A { ResponseCode::NoError } else { ResponseCode::ServFail });
    for fault in [lost, failed] {
        let seeds = NameServer::with_fault(&[loopback(1)], fault).await.seeds(4000);
        let found = tokio::time::timeout(Duration::from_secs(8), seeds.discover()).await;
        assert_eq!(found.unwrap().unwrap()[0].as_str(), "127.0.0.1:4000");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_name_lets_a_node_create_a_cluster_and_a_failing_server_does_not() {
    let start = async |fault: Fault| {
        let seeds = NameServer::with_fault(&[], fault).await.seeds(4000);
        let node = describe("a", (Ipv4Addr::LOCALHOST, 0).into()).discover(seeds);
        node.start().await.unwrap()
    };
    let waiting = start(|_| Some(ResponseCode::ServFail)).await;
    let creating = start(|_| Some(ResponseCode::NXDomain)).await;
    creating.wait_ready().timeout(TIMEOUT).await.unwrap();
    assert!(waiting.wait_ready().timeout(Duration::from_secs(1)).await.is_err());
}
