//! A network of namespaces: one for each host, and one for the bridge between them.

use std::io::{self, Write as _, pipe};
use std::process::{self, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, iter, thread};

use ordu_launcher::{Process, this_test};
use serde_json::Value;

/// The port on which the node of each host listens.
pub const PORT: u16 = 4000;

/// The namespaces are deleted on drop. The network of the machine never changes.
pub struct Network {
    hub: String,
    hosts: Vec<String>,
    pub ips: Vec<String>,
    wire: Vec<Process>,
}

impl Network {
    /// Returns `None` unless `tests/check-networks` runs the test.
    pub fn prefix() -> Option<String> {
        let Ok(prefix) = env::var("ORDU_NETWORKS") else {
            let test = thread::current().name().unwrap_or_default().to_owned();
            let line = format!("SKIPPED: {test} needs root; run tests/check-networks\n");
            // The harness would hide the output of `eprintln`.
            io::stderr().write_all(line.as_bytes()).unwrap();
            return None;
        };
        Some(prefix)
    }

    /// Creates `size` hosts, in namespaces with names that start with `prefix`.
    pub fn new(prefix: &str, size: usize) -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let hub = format!("{prefix}-{}-{}", process::id(), COUNT.fetch_add(1, Ordering::SeqCst));
        let hosts = (0..size).map(|host| format!("{hub}-{host}")).collect();
        let ips = (1..=size).map(|last| format!("192.0.2.{last}")).collect();
        let network = Self { hub, hosts, ips, wire: Vec::new() };

        let hub = &network.hub;
        run(&format!("ip netns add {hub}"));
        run(&format!("ip -n {hub} link add name switch up type bridge"));
        for (host, (name, ip)) in network.hosts.iter().zip(&network.ips).enumerate() {
            run(&format!("ip netns add {name}"));
            run(&format!("ip -n {hub} link add port{host} type veth peer name eth0 netns {name}"));
            run(&format!("ip -n {hub} link set port{host} master switch up"));
            run(&format!("ip -n {name} address add {ip}/24 dev eth0"));
            run(&format!("ip -n {name} link set eth0 up"));
            run(&format!("ip -n {name} link set lo up"));
            network.nft(host, "add table ip faults");
            network.nft(host, "add chain ip faults input { type filter hook input priority 0 ; }");
        }
        network
    }

    /// Returns a command that runs a test of this program on `host`.
    pub fn test_on(&self, host: usize, test: &str) -> Command {
        let test = this_test(test);
        let mut command = command(&format!("ip netns exec {}", self.hosts[host]));
        command.arg(test.get_program()).args(test.get_args());
        command
    }

    fn nft(&self, host: usize, arguments: &str) -> String {
        run(&format!("ip netns exec {} nft {arguments}", self.hosts[host]))
    }

    /// Drops a share of the packets that arrive at each host.
    pub fn lose(&self, percent: u8) {
        for host in 0..self.hosts.len() {
            let rule = format!("numgen random mod 100 < {percent} counter drop");
            self.nft(host, &format!("add rule ip faults input {rule}"));
        }
    }

    /// Drops all packets from one host to another. The sender gets no error.
    pub fn cut(&self, from: usize, to: usize) {
        self.nft(to, &format!("add rule ip faults input ip saddr {} counter drop", self.ips[from]));
    }

    /// Answers all packets from one host to another with a reset, except for the resets.
    pub fn reset(&self, from: usize, to: usize) {
        let rule = "tcp flags & rst == 0 counter reject with tcp reset";
        self.nft(to, &format!("add rule ip faults input ip saddr {} {rule}", self.ips[from]));
    }

    /// Resets each connection of `host` once it has carried `bytes`.
    pub fn break_after(&self, host: usize, bytes: usize) {
        let rule = format!("meta l4proto tcp ct bytes > {bytes} counter reject with tcp reset");
        self.nft(host, &format!("add rule ip faults input {rule}"));
    }

    /// Drops all packets of the open connection that has brought `host` the most bytes from `peer`,
    /// as a firewall does that has forgotten it. New connections work.
    pub fn forget_busiest_connection(&self, host: usize, peer: usize) {
        let name = &self.hosts[host];
        let listing = run(&format!("ip netns exec {name} ss -HOtin dst {}", self.ips[peer]));
        let parse = |line: &str| {
            let words = Vec::from_iter(line.split_whitespace());
            let bytes = words.iter().find_map(|word| word.strip_prefix("bytes_received:"))?;
            let port = |index: usize| words[index].rsplit(':').next().unwrap().to_owned();
            Some((bytes.parse::<u64>().unwrap(), port(3), port(4)))
        };
        let (_, own, other) = listing.lines().filter_map(parse).max().expect("they are connected");
        for (to, from, ports) in [(host, peer, [&own, &other]), (peer, host, [&other, &own])] {
            let ports = format!("tcp dport {} tcp sport {}", ports[0], ports[1]);
            let rule = format!("ip saddr {} {ports} counter drop", self.ips[from]);
            self.nft(to, &format!("add rule ip faults input {rule}"));
        }
    }

    /// Drops the packets above `bytes` that `host` receives on `port`, as a wrong MTU does.
    pub fn drop_large(&self, host: usize, port: u16, bytes: usize) {
        let rule = format!("tcp dport {port} meta length > {bytes} counter drop");
        self.nft(host, &format!("add rule ip faults input {rule}"));
    }

    /// Drops the packets above `bytes` between two hosts, in both directions.
    pub fn drop_large_between(&self, one: usize, other: usize, bytes: usize) {
        for (from, to) in [(one, other), (other, one)] {
            let rule = format!("ip saddr {} meta length > {bytes} counter drop", self.ips[from]);
            self.nft(to, &format!("add rule ip faults input {rule}"));
        }
    }

    /// Returns the number of packets that the current faults have dropped.
    pub fn dropped(&self) -> u64 {
        let of_host = |host| {
            let listing = self.nft(host, "--json list chain ip faults input");
            let listing: Value = serde_json::from_str(&listing).unwrap();
            let items = listing["nftables"].as_array().unwrap().iter();
            let parts = items.filter_map(|item| item["rule"]["expr"].as_array()).flatten();
            parts.filter_map(|part| part["counter"]["packets"].as_u64()).sum::<u64>()
        };
        (0..self.hosts.len()).map(of_host).sum()
    }

    /// Ends all losses and cuts.
    pub fn heal(&self) {
        for host in 0..self.hosts.len() {
            self.nft(host, "flush chain ip faults input");
        }
    }

    /// Replaces the IP address of `host`. Its connections stay open, but carry no more packets.
    pub fn change_ip(&mut self, host: usize) {
        let name = &self.hosts[host];
        let new = format!("192.0.2.{}", 101 + host);
        run(&format!("ip -n {name} address del {}/24 dev eth0", self.ips[host]));
        run(&format!("ip -n {name} address add {new}/24 dev eth0"));
        self.ips[host] = new;
    }

    /// Delays each packet from and to `host`, with the tool that `ORDU_NETWORKS_DELAY` names.
    pub fn delay(&mut self, host: usize, delay: Duration) {
        let hub = &self.hub;
        let ms = delay.as_millis();
        if env::var("ORDU_NETWORKS_DELAY").is_ok_and(|tool| tool == "netem") {
            run(&format!("tc -n {hub} qdisc add dev port{host} root netem delay {ms}ms"));
            run(&format!("tc -n {} qdisc add dev eth0 root netem delay {ms}ms", self.hosts[host]));
            return;
        }
        // switch ── near ══ wirefilter ══ far ── remote ── port of the host
        run(&format!("ip -n {hub} link add name remote{host} up type bridge"));
        for (tap, bridge) in [("near", "switch"), ("far", &format!("remote{host}"))] {
            run(&format!("ip -n {hub} tuntap add dev {tap}{host} mode tap"));
            run(&format!("ip -n {hub} link set dev {tap}{host} master {bridge} up"));
        }
        // Each program reads the output of the one before it, and the first that of the last.
        let filter = format!("wirefilter -d {ms}");
        let plug = |tap| format!("vde_plug tap://{tap}{host}");
        let ring = [&plug("near"), &filter, &plug("far"), &filter];
        let (inputs, mut outputs): (Vec<_>, Vec<_>) = ring.iter().map(|_| pipe().unwrap()).unzip();
        outputs.rotate_left(1);
        for (program, (input, output)) in iter::zip(ring, iter::zip(inputs, outputs)) {
            let mut program = command(&format!("ip netns exec {hub} {program}"));
            program.stdin(input).stdout(output).stderr(Stdio::null());
            self.wire.push(Process::spawn(&mut program).unwrap());
        }
        run(&format!("ip -n {hub} link set port{host} master remote{host}"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in self.hosts.iter().chain([&self.hub]) {
            // After a failure in `new`, some namespaces do not exist.
            let _ = command(&format!("ip netns delete {name}")).output();
        }
    }
}

fn command(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

/// Runs a command that must succeed, and returns its output.
pub fn run(line: &str) -> String {
    let output = command(line).output().unwrap_or_else(|error| panic!("{line}: {error}"));
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
