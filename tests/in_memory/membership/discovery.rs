//! Discovery on real sockets, through a seed file. `ordu/tests/dns.rs` tests DNS.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use ordu::config::{Discovery, Role, SeedFile};
use ordu::{Node, NodeBuilder, Secret};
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

/// Replaces a file atomically.
fn replace(path: &Path, text: &str) {
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_discover_each_other_through_seed_file() {
    let folder = tempfile::tempdir().unwrap();
    let seeds = folder.path().join("seeds");
    let anywhere = (Ipv4Addr::LOCALHOST, 0).into();
    let file = || SeedFile::new(&seeds).interval(LOOKUP_INTERVAL);

    // The file does not exist yet, and a client does not bootstrap a cluster.
    let client = describe("c", anywhere).role(Role::Client).discover(file());
    let client = client.start().await.unwrap();
    let error = file().discover().await.unwrap_err();
    let not_found = fs::read(&seeds).unwrap_err();
    assert_eq!(error.to_string(), format!("cannot read {}: {not_found}", seeds.display()));

    let member = describe("a", anywhere).start().await.unwrap();
    member.wait_ready().timeout(TIMEOUT).await.unwrap();
    replace(&seeds, &format!("# those that know the cluster\n{}\n", member.local_addr()));
    client.wait_ready().timeout(TIMEOUT).await.unwrap();
    wait_for_members(&client, 2).await;

    // An invalid file does not remove members that were found before.
    replace(&seeds, &"x".repeat(256));
    let error = file().discover().await.unwrap_err();
    assert!(error.to_string().starts_with("invalid address in line 1 of "), "{error}");
    sleep(3 * LOOKUP_INTERVAL).await;
    assert_eq!(client.members().len(), 2);
    member.abort().await;
    client.abort().await;
}
