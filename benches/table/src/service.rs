//! Starts the processes of each side, and looks at them.

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fmt, fs};

use ordu_launcher::{NodeProcess, Process, this_program, wait_for};
use ordu_store_postgres::TestServer;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

pub(crate) const NODES: [&str; 3] = ["n0", "n1", "n2"];

/// The number of shards of each kind.
pub(crate) const SHARDS: u32 = 64;

/// What a process of this program serves by HTTP.
#[derive(Deserialize, Serialize)]
pub(crate) enum Setup {
    Node { name: String, location: Location, seed: Option<String> },
    Sql { url: String },
    Etcd { members: Vec<String> },
    Broadcast,
}

/// Where the nodes keep their rows.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) enum Location {
    Directory(String),
    Url(String),
}

/// What the benchmark asks of a node.
#[derive(Deserialize, Serialize)]
pub(crate) enum Request {
    /// Returns the address for other nodes.
    Seed,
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
    pub(crate) handled_messages: usize,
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
pub(crate) struct Service {
    /// The processes that answer HTTP.
    servers: Vec<NodeProcess>,
    /// `None` unless the servers are nodes.
    location: Option<Location>,
    /// The members of etcd, each with its files.
    members: Vec<(Process, TempDir)>,
}

impl Service {
    pub(crate) fn ordu(backend: &Backend) -> Self {
        let location = Some(backend.location());
        let mut service = Self { servers: Vec::new(), location, members: Vec::new() };
        service.restart();
        service.settle();
        service
    }

    pub(crate) fn sql(backend: &Backend) -> Self {
        let Backend::Postgres(server) = backend else { panic!("SQL needs PostgreSQL") };
        Self::single(&Setup::Sql { url: server.url() })
    }

    pub(crate) fn broadcast() -> Self {
        Self::single(&Setup::Broadcast)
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
        Some(Self { members, ..Self::single(&Setup::Etcd { members: clients.to_vec() }) })
    }

    fn single(setup: &Setup) -> Self {
        let server = NodeProcess::start(&mut this_program(), setup).unwrap();
        Self { servers: vec![server], location: None, members: Vec::new() }
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.address.clone()).collect()
    }

    pub(crate) fn kill(&mut self) {
        self.servers.clear();
    }

    /// Starts the nodes, and returns when all are ready.
    pub(crate) fn restart(&mut self) {
        for index in 0..NODES.len() {
            self.start_node(index);
        }
        for node in &self.servers {
            node.call::<()>(&Request::WaitReady);
        }
    }

    pub(crate) fn nodes(&self) -> &[NodeProcess] {
        &self.servers
    }

    pub(crate) fn kill_node(&mut self, index: usize) {
        self.servers.remove(index);
    }

    /// Starts the node that was killed, and returns when it has its share of the shards.
    pub(crate) fn restart_node(&mut self, index: usize) {
        self.start_node(index);
        self.servers[index].call::<()>(&Request::WaitReady);
        self.settle();
    }

    fn start_node(&mut self, index: usize) {
        let location = self.location.clone().expect("only nodes restart");
        let seed = self.servers.first().map(|first| first.call(&Request::Seed));
        let setup = Setup::Node { name: NODES[index].to_owned(), location, seed };
        self.servers.insert(index, NodeProcess::start(&mut this_program(), &setup).unwrap());
    }

    pub(crate) fn settle(&self) {
        self.wait_for_all("an even spread of the shards", |node| node.call(&Request::IsBalanced));
    }

    pub(crate) fn wait_until_all_sleep(&self) {
        self.wait_for_all("all entities to sleep", |node| node.call::<usize>(&Request::Awake) == 0);
    }

    fn wait_for_all(&self, what: &str, holds: impl Fn(&NodeProcess) -> bool) {
        wait_for(what, Duration::from_secs(300), || self.servers.iter().all(&holds).then_some(()));
    }

    /// Returns the resident bytes of the servers.
    pub(crate) fn memory(&self) -> f64 {
        self.servers.iter().map(|server| server.process.memory("VmRSS") as f64).sum()
    }

    /// Returns the bytes of the pages of files that the processes have changed so far.
    pub(crate) fn written_bytes(&self) -> f64 {
        let written = |process: &Process| {
            let counters = fs::read_to_string(format!("/proc/{}/io", process.id())).unwrap();
            let line = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
            line.unwrap().parse::<f64>().unwrap()
        };
        let servers = self.servers.iter().map(|server| &server.process);
        servers.chain(self.members.iter().map(|(member, _)| member)).map(written).sum()
    }
}
