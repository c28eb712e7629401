//! The program of a node with entities, which is this test binary again.
//!
//! The node writes an `@` when it is ready. It then calls its entities until its input has a line
//! with `leave` or `check`. Before that, `add HOST` and `remove HOST` change the replicas. Another
//! `@` follows each command.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use std::{env, process, thread};

use ordu::inspect::MemberStatus;
use ordu::{Node, Secret, StartNodeError};
use ordu_store_postgres::Postgres;
use ordu_store_raft::Raft;
use ordu_transport_tcp::TokioNet;

use crate::networks::entities::load::{Load, RECOVERY};
use crate::networks::node::{PORT, now};

/// The environment variable with the host, all IP addresses, the store, and the history file.
pub(super) const ARGUMENTS: &str = "ORDU_TEST_ENTITY_NODE";

const PAUSE: Duration = Duration::from_millis(100);

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_node() {
    let Ok(arguments) = env::var(ARGUMENTS) else { return };
    let (host, ips, url, history): (usize, Vec<String>, String, String) =
        serde_json::from_str(&arguments).unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    let history = File::options().append(true).open(history).unwrap();
    let sink = move |entry| {
        // A kill can cut a line off, so each entry begins a new one.
        let line = format!("\n{}", serde_json::to_string(&entry).unwrap());
        (&history).write_all(line.as_bytes()).unwrap();
    };
    let load = Load::new(host, Arc::new(TokioNet::new(runtime.handle().clone())), now, sink);
    let raft = Raft::new(&url).replicas((0..ips.len()).map(|host| host.to_string()));
    let node = loop {
        let builder = Node::builder(host.to_string())
            .secret(Secret::from_bytes((1..=32).collect::<Vec<u8>>()).unwrap())
            .listen((Ipv4Addr::UNSPECIFIED, PORT))
            .advertise(&*ips[host])
            .seeds(ips.iter().map(|ip| format!("{ip}:{PORT}")))
            .shards(6);
        let builder = match url.contains("://") {
            true => builder.store(Postgres::new(&url)),
            false => builder.store(raft.clone()),
        };
        match runtime.block_on(load.add_entities(builder).start()) {
            Err(StartNodeError::Store { source }) => eprintln!("{source}"),
            started => break started.unwrap(),
        }
        thread::sleep(5 * PAUSE);
    };
    runtime.block_on(async { node.wait_ready().await }).unwrap();
    println!("@");
    let (callers, own) = (Arc::clone(&load), node.clone());
    let callers = runtime.spawn(async move { callers.run(&own, 4 * PAUSE).await });
    let command = loop {
        let Some(Ok(command)) = io::stdin().lines().next() else { return };
        match command.split_once(' ') {
            Some(("add", host)) => runtime.block_on(raft.add_replica(host)).unwrap(),
            Some((_, host)) => runtime.block_on(raft.remove_replica(host)).unwrap(),
            None => break command,
        }
        println!("@");
    };
    load.stop();
    runtime.block_on(callers).unwrap();
    if command == "leave" {
        // Other faults can make it fail.
        drop(runtime.block_on(async { node.leave().await }));
    } else {
        let alive = || node.members().iter().filter(|of| of.status == MemberStatus::Alive).count();
        wait("all members", || alive() == ips.len());
        runtime.block_on(load.check_recovery(&node)).unwrap();
    }
    println!("@");
    io::stdin().lines().next();
    process::exit(0);
}

fn wait(what: &str, condition: impl Fn() -> bool) {
    let deadline = now() + RECOVERY;
    while !condition() {
        assert!(now() < deadline, "waited for {what}");
        thread::sleep(PAUSE);
    }
}
