//! Children of Ordu, on two nodes with encrypted sessions.

use ordu::{Node, NodeBuilder, NodeId, Secret, Supervisor};
use ordu_bench::Work;

/// The names of the two nodes, and of the child on each of them.
const CLIENT: &str = "client";
const SERVER: &str = "server";

/// A process that returns the sum of all numbers that it has received.
#[derive(Default)]
struct Sum(u64);

#[ordu::child(kind = "sum", stateless)]
impl Sum {
    async fn add(&mut self, number: u64) -> u64 {
        self.0 += number;
        self.0
    }
}

/// A child in this program, and one in the server.
pub(crate) struct Children {
    supervisor: Supervisor,
    local: SumHandle,
    remote: SumHandle,
}

impl Children {
    /// Joins the server at `address`.
    pub(crate) async fn connect(address: &str) -> Self {
        let node = builder(CLIENT).seeds([address]).start().await.expect("the node starts");
        let supervisor = node.supervisor();
        let start = async |name: &str| {
            let node = NodeId::new(name).expect("the name is valid");
            supervisor.ensure::<Sum>(name, ()).needs_node(node).await.expect("the child starts")
        };
        let (local, remote) = (start(CLIENT).await, start(SERVER).await);
        Self { supervisor, local, remote }
    }

    /// Panics if a one-way message is lost.
    pub(crate) async fn round(&self, work: Work) -> Option<f64> {
        let Self { supervisor, local, remote } = self;
        Some(match work {
            Work::LocalCall | Work::LocalCalls => {
                work.round(|times| call(local.clone(), times)).await
            }
            Work::CallByName => work.round(|times| call_by_name(supervisor.clone(), times)).await,
            Work::RemoteCall | Work::RemoteCalls => {
                work.round(|times| call(remote.clone(), times)).await
            }
            Work::RemoteSends => {
                let sum = async || remote.add(0).await.expect("the child replies");
                let (before, (tasks, times)) = (sum().await, work.load());
                let value = work.round(|times| send(remote.clone(), times)).await;
                assert_eq!(sum().await - before, (tasks * times) as u64, "all messages arrive");
                value
            }
            Work::Starts | Work::StartsOnThreeNodes => return None,
        })
    }
}

async fn call(sum: SumHandle, times: usize) {
    for _ in 0..times {
        sum.add(0).await.expect("the child replies");
    }
}

async fn call_by_name(supervisor: Supervisor, times: usize) {
    for _ in 0..times {
        supervisor.get::<Sum>(CLIENT).add(0).await.expect("the child replies");
    }
}

async fn send(sum: SumHandle, times: usize) {
    for _ in 0..times {
        sum.add(1).send_at_most_once().await.expect("the nodes are connected");
    }
    // The messages of the other senders can fill the mailbox.
    while let Err(error) = sum.add(0).await {
        assert!(error.is_safe_to_retry(), "{error}");
    }
}

/// Starts the server.
pub(crate) async fn listen() -> Node {
    builder(SERVER).start().await.expect("the node starts")
}

fn builder(name: &str) -> NodeBuilder {
    let secret =
        Secret::from_bytes("the secret of a benchmark on loopback").expect("the secret is long");
    Node::builder(name).secret(secret).child::<Sum>(())
}
