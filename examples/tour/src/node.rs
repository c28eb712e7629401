//! A node process: a program that uses Ordu, and executes the tour's requests from a pipe.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ordu::error::WaitError;
use ordu::inspect::MemberStatus;
use ordu::placement::Rebalance;
use ordu::{Context, Node, NodeId, Secret};
use ordu_console::{AccessLevel, Console};
use ordu_transport_mem::{FaultControl, Faulty};
use ordu_transport_tcp::{Config, Tcp, TokioNet};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::Failure;
#[cfg(feature = "bank")]
use crate::bank;
use crate::protocol::{Called, Convergence, RETRY_DELAY, ROUND_TIMEOUT, Replies, Request, Setup};

const CLUSTER: &str = "tour";
const MAX_CONCURRENT: usize = 32;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node waits for convergence before it reports its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the process checks its members for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies a call to a child: the calling node, and the number of the tour's request.
type CallId = (String, u64);

/// A child, which counts its calls.
#[derive(Serialize, Deserialize)]
struct Child {
    /// The index of the child's name.
    place: u32,
    /// A set counts a repeated call once, and its merge does not count the common part twice.
    calls: BTreeSet<CallId>,
    #[serde(skip)]
    instance: Option<Arc<u32>>,
}

#[ordu::child(kind = "tour/child", env = Instances)]
impl Child {
    fn new(place: u32) -> Self {
        Self { place, calls: BTreeSet::new(), instance: None }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        let instance = Arc::downgrade(self.instance.insert(Arc::new(self.place)));
        cx.env().lock().expect("the lock is not poisoned").push(instance);
    }

    /// Counts `call`. With `None`, the child only reports its count.
    fn count(&mut self, call: Option<CallId>, cx: &mut Context<Self>) -> Called {
        self.calls.extend(call);
        Called { process: cx.process_id().to_string(), calls: self.calls.len() as u64 }
    }

    /// Adds the calls that the other side of a network partition has counted.
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.calls.extend(other.calls);
    }

    /// Shows the counter in the console.
    #[ordu(inspect)]
    fn inspect(&self) -> Option<String> {
        Some(json!({ "calls": self.calls.len() }).to_string())
    }
}

/// The places of the children in this process. An entry dies with the child that has added it. This
/// detects duplicates independently of the cluster's own reports.
type Instances = Arc<Mutex<Vec<Weak<u32>>>>;

/// Runs a node process until the tour closes its input.
pub(crate) fn main(setup: Setup) -> ExitCode {
    ordu_launcher::die_with_launcher();
    let Err(error) = run(setup) else { return ExitCode::SUCCESS };
    eprintln!("a node process failed: {error}");
    ExitCode::FAILURE
}

/// Executes each of the tour's requests in its own task.
fn run(setup: Setup) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let instances = Instances::default();
    let (node, cut) = runtime.block_on(start(&setup, instances.clone()))?;
    let service = Arc::new(NodeService { node, cut, instances, names: setup.names });
    for (request, caller) in ordu_launcher::requests(service.node.local_addr()) {
        let service = Arc::clone(&service);
        runtime.spawn(async move {
            caller.answer(service.answer(request).await.map_err(|error| error.to_string()));
        });
    }
    Ok(())
}

/// Starts the node with a transport that can simulate a network partition.
///
/// Other programs need no such transport. They use `.secret(..).listen(..)` instead.
async fn start(setup: &Setup, instances: Instances) -> Result<(Node, FaultControl), Failure> {
    let net = Arc::new(TokioNet::new(tokio::runtime::Handle::current()));
    let id = setup.node.clone();
    let name = setup.node.as_str();
    let mut config = Config::new(CLUSTER, id, (Ipv4Addr::LOCALHOST, setup.port).into());
    config.secret = Some(Secret::from_bytes(setup.secret.clone())?);
    let transport = Faulty::new(Tcp::bind(Arc::clone(&net), config).await?);
    let cut = transport.control();

    let builder = Node::builder(name)
        .cluster(CLUSTER)
        .child::<Child>(instances)
        .rebalance(Rebalance::Active { stable_for: Duration::from_secs(1) })
        .seeds(setup.seeds.clone())
        .transport(Arc::new(transport))
        .runtime(net);
    #[cfg(feature = "bank")]
    let builder = bank::describe(builder, setup);
    Ok((builder.start().await?, cut))
}

struct NodeService {
    node: Node,
    cut: FaultControl,
    instances: Instances,
    names: Vec<String>,
}

impl NodeService {
    async fn answer(&self, request: Request) -> Result<Value, Failure> {
        match request {
            Request::Start { from, to } => self.start_children(from, to).await?,
            Request::Call { names, round } => return Ok(json!(self.call_all(names, round).await)),
            #[cfg(feature = "bank")]
            Request::Transfer { round } => bank::transfer_from_all(&self.node, round).await,
            #[cfg(feature = "bank")]
            Request::Audit { transfers } => {
                return Ok(json!(bank::audit(&self.node, transfers).await));
            }
            #[cfg(not(feature = "bank"))]
            Request::Transfer { .. } | Request::Audit { .. } => {
                return Err("this tour was built without the feature `bank`".into());
            }
            Request::Running => {
                let instances = self.instances.lock().expect("the lock is not poisoned");
                return Ok(instances
                    .iter()
                    .filter_map(Weak::upgrade)
                    .map(|instance| *instance)
                    .collect());
            }
            Request::WaitUntilSeen { nodes, are_up } => {
                while nodes.iter().any(|node| self.is_up(node) != are_up) {
                    sleep(POLL_INTERVAL).await;
                }
            }
            Request::WaitUntilConverged => return Ok(json!(self.wait_until_converged().await?)),
            Request::Cut { peers } => self.cut.cut(&peers),
            Request::Heal => self.cut.heal(),
            Request::Leave => self.node.leave().timeout(LEAVE_TIMEOUT).await?,
            Request::ServeConsole { port } => {
                let server = Console::new(self.node.clone())
                    .without_token(AccessLevel::Operator)
                    .serve((Ipv4Addr::LOCALHOST, port))
                    .await?;
                return Ok(server.local_addr().port().into());
            }
        }
        Ok(Value::Null)
    }

    async fn wait_until_converged(&self) -> Result<Convergence, Failure> {
        self.node.wait_ready().await?;
        let obstacle = match self.node.wait_converged().timeout(REPORT_INTERVAL).await {
            Ok(()) => None,
            Err(WaitError::NotConverged { reason }) => Some(reason),
            Err(error) => return Err(error.into()),
        };
        let totals = self.node.stats().totals;
        let completed = totals.first_starts + totals.failovers + totals.moves + totals.merges;
        Ok(Convergence { obstacle, completed })
    }

    fn is_up(&self, node: &NodeId) -> bool {
        let member = self.node.members().into_iter().find(|member| member.node == *node);
        member.is_some_and(|member| {
            matches!(member.status, MemberStatus::Alive | MemberStatus::Suspect)
        })
    }

    /// Starts the children in a range of the names, several at a time.
    async fn start_children(&self, from: usize, to: usize) -> Result<(), Failure> {
        let start = |place: usize| async move {
            let name = self.names[place].as_str();
            let started = self.node.supervisor().ensure::<Child>(name, place as u32);
            started.await.map(drop).map_err(|error| format!("{name}: {error}").into())
        };
        stream::iter(from..to).map(Ok).try_for_each_concurrent(MAX_CONCURRENT, start).await
    }

    /// Calls children by name until all have answered or the time has passed.
    async fn call_all(&self, places: Vec<usize>, round: Option<u64>) -> Replies {
        let calls = stream::iter(places).map(|place| async move {
            (place, self.call_until_answered(&self.names[place], round).await)
        });
        calls.buffer_unordered(MAX_CONCURRENT).take_until(sleep(ROUND_TIMEOUT)).collect().await
    }

    /// Calls the child `name` until it answers, on any node.
    async fn call_until_answered(&self, name: &str, round: Option<u64>) -> Called {
        let child = self.node.supervisor().get::<Child>(name);
        let call = round.map(|round| (self.node.id().to_string(), round));
        loop {
            match child.count(call.clone()).timeout(CALL_TIMEOUT).await {
                Ok(called) => return called,
                // Retry after any error. Either a failover restores the child, or the deadline
                // passes.
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}
