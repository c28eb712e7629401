//! Actors of ractor, with remote messages by `ractor_cluster`.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use ordu_bench::Work;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{NodeServer, NodeServerMessage, RactorClusterMessage, client_connect};

/// The process group by which the client finds the actor of the server.
const GROUP: &str = "sum";

/// An actor that returns the sum of all numbers that it has received.
struct Sum;

#[derive(RactorClusterMessage)]
enum Message {
    Send(u64),
    #[rpc]
    Call(u64, RpcReplyPort<u64>),
}

impl Actor for Sum {
    type Msg = Message;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        sum: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Send(number) => *sum += number,
            Message::Call(number, reply) => {
                *sum += number;
                reply.send(*sum)?;
            }
        }
        Ok(())
    }
}

/// An actor in this program, and one in the server.
pub(crate) struct Actors {
    local: ActorRef<Message>,
    remote: ActorRef<Message>,
}

impl Actors {
    /// Connects to the server at `port`.
    pub(crate) async fn connect(port: u16) -> Self {
        let (node, _) = start_node("client").await;
        let server = (Ipv4Addr::LOCALHOST, port);
        client_connect(&node, server).await.expect("the server listens");
        let remote = loop {
            let members = pg::get_members(&GROUP.to_owned());
            if let Some(remote) = members.into_iter().find(|actor| !actor.get_id().is_local()) {
                break remote.into();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        Self { local: start_actor().await, remote }
    }

    pub(crate) async fn round(&self, work: Work) -> Option<f64> {
        let Self { local, remote } = self;
        Some(match work {
            Work::LocalCall | Work::LocalCalls => {
                work.round(|times| call(local.clone(), times)).await
            }
            Work::RemoteCall | Work::RemoteCalls => {
                work.round(|times| call(remote.clone(), times)).await
            }
            Work::RemoteSends => work.round(|times| send(remote.clone(), times)).await,
            Work::Starts => work.round(start).await,
            Work::CallByName | Work::StartsOnThreeNodes => return None,
        })
    }
}

async fn call(actor: ActorRef<Message>, times: usize) {
    for _ in 0..times {
        let reply = actor.call(|reply| Message::Call(0, reply), None).await;
        reply.expect("the actor runs").expect("the actor replies");
    }
}

async fn send(actor: ActorRef<Message>, times: usize) {
    for _ in 0..times {
        actor.cast(Message::Send(1)).expect("the actor runs");
    }
    call(actor, 1).await;
}

/// Starts actors, which run until the program ends.
async fn start(times: usize) {
    for _ in 0..times {
        start_actor().await;
    }
}

async fn start_actor() -> ActorRef<Message> {
    let (actor, _) = Actor::spawn(None, Sum, ()).await.expect("the actor starts");
    actor
}

/// Starts the server. Returns its port.
pub(crate) async fn listen() -> u16 {
    let (_, port) = start_node("server").await;
    pg::join(GROUP.to_owned(), vec![start_actor().await.get_cell()]);
    port
}

/// Starts a node at a free port, and returns this port.
async fn start_node(name: &str) -> (ActorRef<NodeServerMessage>, u16) {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|free| free.local_addr());
    let port = free.expect("loopback has free ports").port();
    let (cookie, host) = ("peers".to_owned(), "localhost".to_owned());
    let node = NodeServer::new(port, cookie, name.to_owned(), host, None, None);
    let node = node.with_listen_addr(Ipv4Addr::LOCALHOST.into());
    let (node, _) = Actor::spawn(None, node, ()).await.expect("the port is free");
    (node, port)
}
