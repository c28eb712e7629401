//! Seeds that are host names, resolved by the system against a name server of the test.
//!
//! Each test runs again in namespaces of its own, in which `/etc/resolv.conf` names that server.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use ordu::Node;
use ordu_launcher::{NodeProcess, this_test, wait_for};
use ordu_tests::harness::namespaces::Network;
use serde::{Deserialize, Serialize};

use crate::harness::{TIMEOUT, runtime, secret};

const PORT: u16 = 4000;
const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// It receives queries, and answers none.
const DEAD_NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 54);
const IS_ISOLATED: &str = "ORDU_HAS_OWN_NAME_SERVER";

#[derive(Default, Deserialize, Serialize)]
struct Tickets(u64);

#[ordu::child(kind = "tickets")]
impl Tickets {
    fn draw(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The last byte of a node's IP address, and its seeds.
type Setup = (u8, Vec<String>);

/// Draws a ticket as soon as the node is ready. Answers each request with that ticket, and with the
/// number of members.
fn run_node((host, seeds): Setup) {
    let runtime = runtime(1);
    let builder = Node::builder(format!("pod-{host}")).secret(secret()).child::<Tickets>(());
    let builder = builder.listen(([127, 0, 0, host], PORT)).seeds(seeds);
    let node = runtime.block_on(async { builder.start().await }).unwrap();
    let own = node.clone();
    let drawn = runtime.spawn(async move {
        own.wait_ready().await.unwrap();
        own.supervisor().ensure::<Tickets>("tickets", ()).await.unwrap().draw().await.unwrap()
    });
    let requests = ordu_launcher::requests::<()>(node.local_addr());
    let ticket = runtime.block_on(drawn).unwrap();
    requests.for_each(|((), caller)| caller.answer((ticket, node.members().len())));
}

/// Answers for `all.test` with the hosts 1 to 5, and for `pod-N.test` with host N if that is below
/// 3.
fn serve_names(socket: &UdpSocket) {
    const HEADER_BYTES: usize = 12;
    let mut query = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        let label = &query[HEADER_BYTES + 1..][..usize::from(query[HEADER_BYTES])];
        let hosts: &[u8] = match label {
            b"all" => &[1, 2, 3, 4, 5],
            b"pod-1" => &[1],
            b"pod-2" => &[2],
            _ => &[],
        };
        let code = if hosts.is_empty() { 3 } else { 0 };
        let is_for_version_4 = query[length - 3] == 1;
        let hosts = if is_for_version_4 { hosts } else { &[] };
        let mut reply = query[..length].to_vec();
        reply[2..8].copy_from_slice(&[0x85, 0x80 | code, 0, 1, 0, hosts.len() as u8]);
        for host in hosts {
            reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4, 127, 0, 0, *host]);
        }
        socket.send_to(&reply, from).unwrap();
    }
}

/// Runs `scenario` with the name servers `servers`. It gets a function that starts a node.
fn with_name_servers(
    test: &str,
    servers: &[Ipv4Addr],
    scenario: impl FnOnce(&dyn Fn(u8, &[&str]) -> NodeProcess),
) {
    let test = format!("networks::host_names::{test}");
    if let Some(setup) = ordu_launcher::setup() {
        return run_node(setup);
    }
    if env::var_os(IS_ISOLATED).is_none() {
        return isolate(&test, servers);
    }
    let _dead = UdpSocket::bind((DEAD_NAME_SERVER, 53)).unwrap();
    let socket = UdpSocket::bind((NAME_SERVER, 53)).unwrap();
    thread::spawn(move || serve_names(&socket));
    scenario(&|host, names| {
        let seeds = Vec::from_iter(names.iter().map(|name| format!("{name}.test.:{PORT}")));
        NodeProcess::start(&mut this_test(&test), &(host, seeds)).unwrap()
    });
}

fn isolate(test: &str, servers: &[Ipv4Addr]) {
    if Network::prefix().is_none() {
        return;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, String::from_iter(servers.iter().map(|ip| format!("nameserver {ip}\n"))))
        .unwrap();
    let script = r#"ip link set lo up && mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    let again = this_test(test);
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-c", script]).arg(file.path());
    command.arg(again.get_program()).args(again.get_args()).env(IS_ISOLATED, "1");
    assert!(command.status().unwrap().success());
}

/// Two clusters would hand out a ticket twice.
fn assert_one_cluster(nodes: &[NodeProcess]) {
    let ask = |node: &NodeProcess| node.ask::<(u64, usize)>(&()).wait(TIMEOUT);
    let mut tickets = Vec::from_iter(nodes.iter().map(|node| ask(node).0));
    tickets.sort_unstable();
    assert_eq!(tickets, Vec::from_iter(1..=nodes.len() as u64));
    let know_all = || nodes.iter().all(|node| ask(node).1 == nodes.len()).then_some(());
    wait_for("all members", TIMEOUT, know_all);
}

#[test]
fn five_nodes_with_one_name_start_at_once() {
    with_name_servers("five_nodes_with_one_name_start_at_once", &[NAME_SERVER], |start| {
        assert_one_cluster(&[1, 2, 3, 4, 5].map(|host| start(host, &["all"])));
    });
}

#[test]
fn five_nodes_with_one_name_start_one_by_one() {
    with_name_servers("five_nodes_with_one_name_start_one_by_one", &[NAME_SERVER], |start| {
        let mut nodes = Vec::new();
        for host in [3, 1, 5, 2, 4] {
            nodes.push(start(host, &["all"]));
            assert_one_cluster(&nodes);
        }
    });
}

/// Each lookup takes 5 s, which is longer than the failure timeout and the limit of a connection.
#[test]
fn five_nodes_with_one_name_wait_for_a_late_name_server() {
    let test = "five_nodes_with_one_name_wait_for_a_late_name_server";
    with_name_servers(test, &[DEAD_NAME_SERVER, NAME_SERVER], |start| {
        let mut nodes = Vec::from([2, 4].map(|host| start(host, &["all"])));
        assert_one_cluster(&nodes);
        nodes.extend([1, 3, 5].map(|host| start(host, &["all"])));
        assert_one_cluster(&nodes);
    });
}

/// As for the first pod of a StatefulSet.
#[test]
fn seeds_that_do_not_exist_are_no_reason_to_wait() {
    with_name_servers("seeds_that_do_not_exist_are_no_reason_to_wait", &[NAME_SERVER], |start| {
        let began = Instant::now();
        assert_one_cluster(&[start(1, &["pod-1", "pod-3", "pod-4"])]);
        assert!(began.elapsed() < Duration::from_secs(59), "it has waited as for silent seeds");
    });
}
