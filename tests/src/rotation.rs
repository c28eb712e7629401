//! Rotates the credentials of two nodes through watched files, while one node calls the other.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ordu::config::{CredentialFiles, Credentials, Transport};
use ordu::{Node, NodeBuilder, NodeId};
use ordu_core::transport::{RejectionKind, TransportEvent};
use ordu_fixtures::authority::Authority;
use ordu_transport_tcp::{Config, Tcp, TokioNet};
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(60);
const FILE_INTERVAL: Duration = Duration::from_millis(10);

pub const OLD: usize = 0;
pub const NEW: usize = 1;

/// The old and the new credentials of a cluster. In a list of generations, a node uses the first
/// one, and accepts all.
pub enum Generations {
    Secrets([String; 2]),
    Authorities(Box<[Authority; 2]>),
}

impl Generations {
    pub fn secrets() -> Self {
        Self::Secrets([(); 2].map(|()| {
            let mut bytes = [0; 32];
            getrandom::fill(&mut bytes).expect("the system has random bytes");
            bytes.map(|byte| format!("{byte:02x}")).concat()
        }))
    }

    pub fn authorities() -> Self {
        Self::Authorities(Box::new(["old", "new"].map(Authority::new)))
    }

    /// Returns the contents of the files of `node`.
    fn texts(&self, node: &str, generations: &[usize]) -> Vec<String> {
        match self {
            Self::Secrets(secrets) => {
                vec![generations.iter().map(|&one| secrets[one].clone() + "\n").collect()]
            }
            Self::Authorities(authorities) => {
                let [chain, key] = authorities[generations[0]].issue(node);
                vec![chain, key, generations.iter().map(|&one| authorities[one].pem()).collect()]
            }
        }
    }

    pub fn credentials(&self, node: &str, generations: &[usize]) -> Credentials {
        match self {
            Self::Secrets(secrets) => {
                let secret = |one: usize| secrets[one].parse().expect("the secret is random");
                let last = generations[generations.len() - 1];
                Credentials::secrets(secret(generations[0]), secret(last))
            }
            Self::Authorities(_) => {
                let pem = self.texts(node, generations);
                Credentials::tls(&pem[0], &pem[1], &pem[2]).expect("the certificate is valid")
            }
        }
    }

    /// Overwrites the files of `node` in place, one after the other. Returns their paths.
    pub fn write(&self, folder: &Path, node: &str, generations: &[usize]) -> Vec<PathBuf> {
        fs::create_dir_all(folder).expect("the folder is writable");
        let write = |(number, text)| {
            let path = folder.join(format!("{node}.{number}"));
            fs::write(&path, text).expect("the folder is writable");
            path
        };
        self.texts(node, generations).into_iter().enumerate().map(write).collect()
    }
}

/// Returns a node that watches `paths`: a file with secrets, or three files for TLS.
pub fn watching(node: &str, paths: &[PathBuf]) -> NodeBuilder {
    let files = match paths {
        [chain, key, authorities] => CredentialFiles::tls(chain, key, authorities),
        _ => CredentialFiles::secrets(&paths[0]),
    };
    Node::builder(node).credential_files(files.interval(FILE_INTERVAL))
}

/// Opens a session with `node` as a peer called `probe`. Returns why that fails, if it does.
pub async fn probe(node: &Node, credentials: Credentials) -> Option<RejectionKind> {
    let name = NodeId::new("probe").expect("the name is valid");
    let mut config = Config::new("ordu", name, (Ipv4Addr::LOCALHOST, 0).into());
    config.credentials = Some(credentials);
    config.limits.handshake = TIMEOUT;
    let probe = Tcp::bind(Arc::new(TokioNet::current()), config).await.expect("a port is free");
    probe.dial(&node.local_addr());
    let event = tokio::time::timeout(TIMEOUT, probe.next()).await.expect("the node answers");
    if let Some(TransportEvent::Rejected { kind, .. }) = event {
        return Some(kind);
    }
    assert_eq!(event, Some(TransportEvent::Connected { peer: node.id().clone() }));
    None
}

#[derive(Default)]
struct Echo;

#[ordu::child(kind = "echo", stateless)]
impl Echo {
    fn echo(&self, number: u32) -> u32 {
        number
    }
}

/// The calls during a rotation.
pub struct Load {
    pub calls: u32,
    pub failed: usize,
    pub duration: Duration,
}

/// Rotates from the old to the new credentials under `rate` calls a second, with `pause` before
/// each step and at the end. No call is repeated.
///
/// # Panics
///
/// Panics if a step has no effect, or if the sessions do not use the expected credentials.
pub async fn rotate(all: &Generations, folder: &Path, rate: u32, pause: Duration) -> Load {
    // A busy machine must not end a session.
    let builder = |name| watching(name, &all.write(folder, name, &[OLD])).failure_timeout(TIMEOUT);
    let a = start(builder("a")).await;
    let b = start(builder("b").seeds([a.local_addr()]).may_create_cluster(false)).await;
    let echo = a.supervisor().start::<Echo>(()).needs_node(b.id().clone());
    let echo = echo.timeout(TIMEOUT).await.expect("the child starts");
    echo.echo(0).timeout(TIMEOUT).await.expect("the nodes are connected");

    let mut replies = JoinSet::new();
    let mut calls = 0;
    let began = Instant::now();
    let call_forever = async {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        loop {
            ticks.tick().await;
            calls += 1;
            let call = echo.echo(calls).fail_fast().timeout(TIMEOUT);
            let number = calls;
            replies.spawn(async move { call.await.is_ok_and(|reply| reply == number) });
        }
    };
    tokio::select! {
        () = call_forever => (),
        () = change_files(all, folder, [&a, &b], pause) => (),
    }
    let duration = began.elapsed();
    let failed = replies.join_all().await.into_iter().filter(|is_ok| !is_ok).count();

    // The sessions from before the rotation are still open. Their successors are up to date.
    let ends_outdated = || a.admin().end_outdated_sessions().contains(b.id());
    assert!(ends_outdated(), "the old sessions have continued");
    until("a new session", async || echo.echo(0).await.is_ok()).await;
    assert!(!ends_outdated(), "new sessions use the new credentials");
    for node in [a, b] {
        node.abort().await;
    }
    fs::remove_dir_all(folder).expect("the folder is writable");
    Load { calls, failed, duration }
}

async fn start(builder: NodeBuilder) -> Node {
    let node = builder.child::<Echo>(()).start().await.expect("the node starts");
    node.wait_ready().timeout(TIMEOUT).await.expect("the node joins");
    node
}

/// Performs the three steps of the guide. After each change, waits until a probe sees its effect.
///
/// With secrets, the second step changes only how a node dials, which a probe cannot see. The third
/// step can therefore overtake it. That does no harm, because no session starts in between.
async fn change_files(all: &Generations, folder: &Path, nodes: [&Node; 2], pause: Duration) {
    let steps: [(&[usize], &[usize], bool); 3] = [
        (&[OLD, NEW], &[NEW, OLD], true),
        (&[NEW, OLD], &[NEW], true),
        (&[NEW], &[OLD, NEW], false),
    ];
    for (of_node, of_probe, is_admitted) in steps {
        tokio::time::sleep(pause).await;
        for node in nodes {
            all.write(folder, node.id().as_str(), of_node);
            let credentials = all.credentials("probe", of_probe);
            let has_changed = async || {
                let refusals = [RejectionKind::WrongSecret, RejectionKind::WrongCertificate];
                match probe(node, credentials.clone()).await {
                    None => is_admitted,
                    Some(kind) => !is_admitted && refusals.contains(&kind),
                }
            };
            until("the effect of the new files", has_changed).await;
        }
    }
    tokio::time::sleep(pause).await;
}

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < TIMEOUT, "timeout while waiting for {what}");
        tokio::time::sleep(3 * FILE_INTERVAL).await;
    }
}
