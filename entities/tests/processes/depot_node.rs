//! The program of a node with entities of any size, for the tests of shortages.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::PathBuf;
use std::process;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ordu::{Blob, Node, Turn};
use ordu_entity_tests::RECOVERY;
use ordu_store_postgres::Postgres;
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::sleep;

use crate::harness::{builder, now, runtime};
use crate::node::{Condition, Setup};
use ordu_tests::harness::namespaces::PORT;

/// The node reaches PostgreSQL through this port of its own host, so that a test can drop packets.
pub(super) const DATABASE_PORT: u16 = 5432;

#[derive(Default, Deserialize, Serialize)]
struct Pallet {
    goods: Blob,
    scans: u64,
}

#[ordu::entity(kind = "pallet")]
impl Pallet {
    fn load(&mut self, bytes: usize) -> u64 {
        self.goods = vec![7; bytes].into();
        self.weight()
    }

    fn weight(&self) -> u64 {
        self.goods.len() as u64
    }

    fn scan(&mut self) -> u64 {
        self.scans += 1;
        self.scans
    }

    fn scans(&self) -> u64 {
        self.scans
    }

    fn request_scans(&mut self, receiver: u32, count: u64, cx: &mut Turn<Self>) -> u64 {
        for _ in 0..count {
            cx.send(cx.entity::<Self>(receiver.to_string()).scan());
        }
        count
    }

    fn request_scan_each_second(&mut self, receiver: u32, cx: &mut Turn<Self>) -> u64 {
        let call = cx.handle().request_scans(receiver, 1);
        cx.set_periodic_timer("scan", Duration::from_secs(1), call);
        1
    }
}

/// The methods of a pallet.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) enum Method {
    Load(usize),
    Weight,
    Scan,
    Scans,
    RequestScans { receiver: u32, count: u64 },
    RequestScanEachSecond { receiver: u32 },
    Delete,
}

#[derive(Deserialize, Serialize)]
pub(super) enum Request {
    Ready,
    /// The answer is a [`Condition`].
    Health,
    /// The answer has a [`Reply`] for each key.
    Call {
        keys: Range<u32>,
        method: Method,
        concurrency: usize,
    },
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Reply {
    pub(super) result: Result<u64, String>,
    pub(super) latency: Duration,
}

async fn call(node: &Node, key: u32, method: Method) -> Reply {
    let pallet = node.entity::<Pallet>(key.to_string());
    let began = now();
    let result = match method {
        Method::Load(bytes) => pallet.load(bytes).await,
        Method::Weight => pallet.weight().await,
        Method::Scan => pallet.scan().await,
        Method::Scans => pallet.scans().await,
        Method::RequestScans { receiver, count } => pallet.request_scans(receiver, count).await,
        Method::RequestScanEachSecond { receiver } => {
            pallet.request_scan_each_second(receiver).await
        }
        Method::Delete => pallet.as_handle().delete().await.map(u64::from),
    };
    Reply { result: result.map_err(|error| error.to_string()), latency: now() - began }
}

/// Keeps each connection until its client closes it, as the service's own server would.
async fn serve_idle_clients(socket: PathBuf) {
    let listener = UnixListener::bind(socket).unwrap();
    loop {
        match listener.accept().await {
            Ok((mut client, _)) => {
                tokio::spawn(async move { copy(&mut client, &mut sink()).await });
            }
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn forward(listener: TcpListener, socket: PathBuf) {
    while let Ok((mut client, _)) = listener.accept().await {
        client.set_nodelay(true).unwrap();
        let mut server = UnixStream::connect(&socket).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
    }
}

pub(super) fn run() {
    let Some(Setup { host, ips, url, shards, history, .. }) = ordu_launcher::setup() else {
        return;
    };
    let seeds = Vec::from_iter(ips.iter().map(|ip| format!("{ip}:{PORT}")));
    let requests = ordu_launcher::requests(&seeds[host]);
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::ERROR)
        .with_writer(std::io::stderr)
        .init();
    let runtime = runtime(2);
    runtime.spawn(serve_idle_clients(history.with_file_name(format!("service-{}", process::id()))));
    let builder = builder(&host.to_string(), &seeds)
        .may_create_cluster(true)
        .listen((Ipv4Addr::UNSPECIFIED, PORT))
        .advertise(&*ips[host])
        .shards(shards)
        .entity::<Pallet>(());
    let builder = if let Some((user, _)) = url.split_once('@') {
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, DATABASE_PORT)));
        runtime.spawn(forward(listener.unwrap(), history.with_file_name(".s.PGSQL.5432")));
        builder.store(Postgres::new(format!("{user}@127.0.0.1:{DATABASE_PORT}/postgres")))
    } else {
        builder.store(Raft::new(&url).replicas((0..ips.len()).map(|host| host.to_string())))
    };
    let node = runtime.block_on(builder.start()).unwrap();
    for (request, caller) in requests {
        runtime.block_on(async {
            match request {
                Request::Ready => {
                    node.wait_ready().timeout(RECOVERY).await.unwrap();
                    caller.answer(());
                }
                Request::Health => caller.answer(Condition::read(&node).await),
                Request::Call { keys, method, concurrency } => {
                    let calls = stream::iter(keys).map(|key| call(&node, key, method));
                    caller.answer(calls.buffered(concurrency).collect::<Vec<_>>().await);
                }
            }
        });
    }
    process::exit(0);
}
