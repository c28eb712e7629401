//! Starts the processes of each side, and looks at them.

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fmt, fs, slice};

use ordu_launcher::{NodeProcess, Process, wait_for};
use ordu_store_postgres::TestServer;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::process::{Channel, Cluster, launch};
use crate::protocol::{Location, Options, Setup};

/// The ids that a [`Cluster`] gives to its first three nodes.
pub(crate) const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The number of shards of each kind.
pub(crate) const SHARDS: u32 = 64;

/// What the benchmark asks of a node with a store.
#[derive(Deserialize, Serialize)]
pub(crate) enum Request {
    HttpAddress,
    WaitReady,
    /// Returns whether all shards run, and each node has its share.
    IsBalanced,
    /// Returns the number of entities in memory.
    Awake,
    Bank(BankRequest),
    /// Makes calls from within the node, and returns a [`LoadReport`].
    Load(Workload, Pace, Duration),
}

/// What each call of a flood does.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) enum Workload {
    /// One of 60 payers sends a message of this size to one of 60 payees.
    Payments { bytes: usize },
    /// One of 60 children computes for a moment.
    Children,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) enum Pace {
    /// Each caller waits for its answer, and makes at least one call.
    ClosedLoop { callers: usize },
    /// Calls begin at this rate, whether or not earlier ones have been answered.
    OpenLoop { per_second: f64 },
}

/// Into how many periods a [`LoadReport`] divides its time.
pub(crate) const PERIODS: usize = 6;

#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct LoadReport {
    pub(crate) started: usize,
    /// The answers in each period.
    pub(crate) answered: [usize; PERIODS],
    pub(crate) not_run: usize,
    pub(crate) unknown: usize,
    /// The calls to other entities, beside the load.
    pub(crate) light_calls: usize,
    pub(crate) light_failures: usize,
    pub(crate) was_unready: bool,
    /// The stored messages that were handled in each period.
    pub(crate) handled: [usize; PERIODS],
    /// The children and the shards that have started on the node.
    pub(crate) starts: usize,
}

/// What the benchmark asks of the accounts of a node.
#[derive(Deserialize, Serialize)]
pub(crate) enum BankRequest {
    Progress,
    /// Lets held deposits and jobs run on this node, or makes them wait.
    SetOpen(bool),
    /// Returns the sum of the balances.
    Total {
        accounts: usize,
    },
    /// Returns the keys of the accounts that this node owns.
    Owned {
        accounts: usize,
    },
}

/// The counters of one node, or their sums.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Progress {
    /// The committed turns of messages, and of the outcomes of jobs.
    pub(crate) handled: usize,
    /// The batches with writes.
    pub(crate) commits: usize,
    /// The held deposits and the jobs that have begun, and wait.
    pub(crate) held: usize,
}

/// An empty store, which ends when it is dropped.
pub(crate) enum Backend {
    Raft(TempDir),
    Postgres(TestServer),
}

impl Backend {
    pub(crate) fn raft() -> Self {
        Self::Raft(TempDir::new().unwrap())
    }

    pub(crate) fn postgres() -> Option<Self> {
        TestServer::start(&["shared_buffers = 1GB", "max_wal_size = 4GB"]).map(Self::Postgres)
    }

    fn location(&self) -> Location {
        match self {
            Self::Raft(directory) => Location::Directory(directory.path().display().to_string()),
            Self::Postgres(server) => Location::Url(server.url()),
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raft(_) => "Raft",
            Self::Postgres(_) => "PostgreSQL",
        })
    }
}

/// The processes of one side of a row. Dropping it kills them.
pub(crate) enum Service {
    Ordu(Cluster),
    Other {
        /// The process that answers HTTP.
        server: NodeProcess,
        /// The members of etcd, each with its files.
        members: Vec<(Process, TempDir)>,
    },
}

impl Service {
    pub(crate) fn ordu(backend: &Backend) -> Self {
        Self::ordu_with(backend, Options::default())
    }

    /// Starts three nodes, and returns when each has its share of the shards. Their sessions are
    /// not encrypted, because those of etcd and PostgreSQL are not either.
    pub(crate) fn ordu_with(backend: &Backend, options: Options) -> Self {
        let options = Options { store: Some(backend.location()), rebalances: true, ..options };
        let mut service = Self::Ordu(Cluster::empty(Channel::noise(), options));
        service.restart();
        service.settle();
        service
    }

    pub(crate) fn sql(backend: &Backend) -> Self {
        let Backend::Postgres(server) = backend else { panic!("SQL needs PostgreSQL") };
        Self::Other { server: launch(&Setup::Sql { url: server.url() }), members: Vec::new() }
    }

    pub(crate) fn broadcast() -> Self {
        Self::Other { server: launch(&Setup::Broadcast), members: Vec::new() }
    }

    /// Returns `None` unless `etcd` is in the `PATH`.
    pub(crate) fn etcd() -> Option<Self> {
        Command::new("etcd").arg("--version").output().ok()?;
        let listeners = [(); 6].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
        let (clients, peers) = addresses.split_at(NODES.len());
        let cluster = NODES.iter().zip(peers).map(|(name, peer)| format!("{name}=http://{peer}"));
        let cluster = Vec::from_iter(cluster).join(",");
        let mut members = Vec::new();
        for (index, name) in NODES.iter().enumerate() {
            let directory = TempDir::new().unwrap();
            let mut command = Command::new("etcd");
            command.args(["--name", name, "--initial-cluster", &cluster]);
            for option in ["--listen-client-urls", "--advertise-client-urls"] {
                command.arg(format!("{option}=http://{}", clients[index]));
            }
            for option in ["--listen-peer-urls", "--initial-advertise-peer-urls"] {
                command.arg(format!("{option}=http://{}", peers[index]));
            }
            command.current_dir(&directory).stderr(Stdio::null());
            members.push((Process::spawn(&mut command).unwrap(), directory));
        }
        Some(Self::Other { server: launch(&Setup::Etcd { members: clients.to_vec() }), members })
    }

    /// Returns the addresses that answer HTTP.
    pub(crate) fn addresses(&self) -> Vec<String> {
        match self {
            Self::Ordu(cluster) => {
                cluster.nodes.iter().map(|node| node.call(&Request::HttpAddress)).collect()
            }
            Self::Other { server, .. } => vec![server.address.clone()],
        }
    }

    /// Returns the processes that answer HTTP.
    pub(crate) fn nodes(&self) -> &[NodeProcess] {
        match self {
            Self::Ordu(cluster) => &cluster.nodes,
            Self::Other { server, .. } => slice::from_ref(server),
        }
    }

    fn cluster(&mut self) -> &mut Cluster {
        let Self::Ordu(cluster) = self else {
            panic!("only Ordu's nodes are killed and restarted")
        };
        cluster
    }

    pub(crate) fn kill(&mut self) {
        self.cluster().nodes.clear();
    }

    /// Starts the nodes, and returns when all are ready.
    pub(crate) fn restart(&mut self) {
        for _ in NODES {
            self.cluster().join();
        }
        for node in self.nodes() {
            node.call::<()>(&Request::WaitReady);
        }
    }

    pub(crate) fn kill_node(&mut self, index: usize) {
        self.cluster().nodes.remove(index);
    }

    /// Starts the node that was killed, and returns when it has its share of the shards.
    pub(crate) fn restart_node(&mut self, index: usize) {
        let node = self.cluster().start_node(index);
        node.call::<()>(&Request::WaitReady);
        self.cluster().nodes.insert(index, node);
        self.settle();
    }

    pub(crate) fn settle(&self) {
        self.wait_for_all("an even spread of the shards", |node| node.call(&Request::IsBalanced));
    }

    pub(crate) fn wait_until_all_sleep(&self) {
        self.wait_for_all("all entities to sleep", |node| node.call::<usize>(&Request::Awake) == 0);
    }

    fn wait_for_all(&self, what: &str, holds: impl Fn(&NodeProcess) -> bool) {
        wait_for(what, Duration::from_secs(300), || self.nodes().iter().all(&holds).then_some(()));
    }

    /// Returns the resident bytes of the servers.
    pub(crate) fn memory(&self) -> f64 {
        self.nodes().iter().map(|server| server.process.memory("VmRSS") as f64).sum()
    }

    /// Returns the bytes of the pages of files that the processes have changed so far.
    pub(crate) fn written_bytes(&self) -> f64 {
        let written = |process: &Process| {
            let counters = fs::read_to_string(format!("/proc/{}/io", process.id())).unwrap();
            let line = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            line.unwrap().parse::<f64>().unwrap()
        };
        let servers = self.nodes().iter().map(|server| &server.process);
        let members = match self {
            Self::Ordu(_) => &[],
            Self::Other { members, .. } => members.as_slice(),
        };
        servers.chain(members.iter().map(|(member, _)| member)).map(written).sum()
    }
}
