//! The program `ordu-store`.

use std::path::Path;
use std::process::Command;

use ordu::Node;
use ordu_store_postgres::{Postgres, TestServer};
use ordu_store_raft::Raft;
use tempfile::TempDir;

use crate::cluster::{Counter, Network, add};
use crate::files::{ready, three, timer_fires};

/// Runs `ordu-store` in `root`. Returns its output, or its complaint.
async fn program(root: &Path, arguments: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ordu-store"));
    command.current_dir(root).args(arguments.split(' '));
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[tokio::test]
async fn program_moves_states_and_timers_to_postgresql() {
    let Some(server) = TestServer::start(&[]) else { return };
    let network = Network::at(1);
    let root = TempDir::new().unwrap();
    let run = async |arguments: &str| program(root.path(), arguments).await;
    let nodes = three(&network, root.path()).await;
    add(&nodes[0].0, 1).await;
    nodes[0].0.entity::<Counter>("timed").add_later().await.unwrap();
    for (node, _) in nodes {
        node.abort().await;
    }
    assert!(run("recover last a").await.unwrap_err().contains("--force"));
    run("recover last a b").await.unwrap();
    assert!(run("copy postgres://nowhere.invalid/shop other").await.is_err());
    assert!(!root.path().join("other").exists());
    let copied = run(&format!("copy last {} --shards 9", server.url())).await;
    assert_eq!(copied.unwrap(), "copied 7 entities into 9 shards\n");

    let node = ready(Network::at(3).builder("x", &[], Postgres::new(server.url())).shards(9)).await;
    add(&node, 2).await;
    timer_fires(&node).await;
}

#[tokio::test]
async fn program_operates_a_running_store() {
    let root = TempDir::new().unwrap();
    let run = async |arguments: &str| program(root.path(), arguments).await;
    let builder = |name| {
        let store = Raft::new(root.path().join(name)).replicas(["a"]);
        Node::builder(name).store(store).shards(4)
    };
    let a = ready(builder("a")).await;
    let _b = ready(builder("b").seeds([a.local_addr().as_str()])).await;
    add(&a, 1).await;
    let online = async |command| run(&format!("{command} --seed {}", a.local_addr())).await;
    assert!(online("add b").await.unwrap().contains("b: Voting"));
    assert!(online("erase").await.unwrap().contains("holds 0 MiB"));
    assert!(online("remove a").await.unwrap().starts_with("b leads"));
    assert!(online("remove a").await.unwrap_err().contains("a has no replica"));
    assert!(online("backup file").await.unwrap().starts_with("wrote "));

    run("restore file c").await.unwrap();
    assert!(run("restore file c").await.unwrap_err().contains("exists"));
    add(&ready(Network::at(1).builder("c", &[], Raft::new(root.path().join("c")))).await, 2).await;
}
