//! The crate `ordu`, with its TCP transport, in the conformance suite for shells.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use async_trait::async_trait;
use madsim::task::spawn;
use ordu::config::VoterStorage;
use ordu::{Context, Node, Secret, StartError, StopReason};
use ordu_conformance::{ContractViolation, TestApp, TestProcess};
use ordu_core::driver::{Input, Request, Response};
use ordu_core::transport::{Lane, SendError, Transport, TransportEvent};
use ordu_core::{
    Address, Blob, Command, Config, NodeId, Published, Reply, Scope, Target, VoterRecord,
};
use ordu_sim::embedding::{Machine, ShellSimulation};
use ordu_sim::internal::MadsimRuntime;
use ordu_transport_tcp::{Config as TcpConfig, Tcp};
use serde::{Deserialize, Serialize};

/// A process of `ordu` that passes all that happens to it on to a process of the suite.
#[derive(Serialize, Deserialize)]
struct Adapter {
    args: String,
    state: Option<Blob>,
    #[serde(skip)]
    process: Option<TestProcess>,
}

#[ordu::child(kind = "test", env = TestApp)]
impl Adapter {
    fn new(args: String) -> Self {
        Self { args, state: None, process: None }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) -> Result<(), StartError> {
        let started = cx.env().start(self.args.as_bytes(), self.state.take().as_deref());
        self.process = Some(started.map_err(StartError::new)?);
        Ok(())
    }

    fn take(&mut self, payload: Blob, cx: &mut Context<Self>) -> Blob {
        let lease_left = cx.lease_expiry().map(|expiry| expiry.since(cx.now()));
        let answer = self.process.as_mut().unwrap().handle(&payload, lease_left);
        answer.map_err(|reason| cx.fail(reason)).unwrap_or_default()
    }

    #[ordu(receive)]
    fn receive(&mut self, payload: Blob, cx: &mut Context<Self>) {
        self.take(payload, cx);
    }

    #[ordu(gap)]
    fn gap(&mut self) {
        self.process.as_mut().unwrap().gap();
    }

    #[ordu(merge)]
    fn merge(&mut self, loser: Self) {
        self.process.as_mut().unwrap().merge(&loser.state.unwrap());
    }

    #[ordu(stop)]
    fn stop(&mut self, _reason: StopReason) {
        self.state = self.process.take().map(TestProcess::stop);
    }
}

struct Disk(TestApp);

#[async_trait]
impl VoterStorage for Disk {
    async fn load(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    async fn save(&self, record: &[u8]) -> io::Result<()> {
        let is_stored = self.0.persist(&VoterRecord::from_bytes(record).unwrap());
        if is_stored { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }
}

/// The suite gives each node a new address, so a node without seeds need not wait for members.
struct NewAddress(Tcp<MadsimRuntime>);

#[async_trait]
impl Transport for NewAddress {
    fn local_address(&self) -> Address {
        self.0.local_address()
    }

    fn dial(&self, address: &Address) {
        self.0.dial(address);
    }

    fn hang_up(&self, address: &Address) {
        self.0.hang_up(address);
    }

    fn disconnect(&self, peer: &NodeId) {
        self.0.disconnect(peer);
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        self.0.send(peer, lane, frame)
    }

    async fn next(&self) -> Option<TransportEvent> {
        self.0.next().await
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

async fn start_node(config: Config, app: &TestApp) -> Node {
    let runtime = Arc::new(MadsimRuntime::current());
    let listen = config.address.as_str().parse().unwrap();
    let mut tcp = TcpConfig::new("ordu", config.id.clone(), listen);
    tcp.secret = Some(Secret::from_bytes(Vec::from_iter(1..=32)).unwrap());
    let transport = Tcp::bind(Arc::clone(&runtime), tcp).await.unwrap();
    let builder = Node::builder(config.id.as_str())
        .configure(|default| *default = config)
        .child::<Adapter>(app.clone())
        .voter_storage(Disk(app.clone()));
    builder.transport(Arc::new(NewAddress(transport))).runtime(runtime).start().await.unwrap()
}

fn handle_of(node: &Node, target: Target) -> AdapterHandle {
    let Target::Child(scope, child) = target else { panic!("the suite calls only children") };
    let name = TestApp::SUPERVISORS.into_iter().find(|name| Scope::named(name) == scope).unwrap();
    let supervisor = node.supervisor_named(name).unwrap();
    let view = supervisor.children().into_iter().find(|view| view.id == child).unwrap();
    supervisor.get::<Adapter>(view.name.unwrap())
}

async fn execute(node: Node, request: Request, caller: Sender<Response>) {
    let response = match request {
        Request::Command { mut command, timeout } => {
            if let Command::Start { spec, .. } = &mut command {
                spec.args = rmp_serde::to_vec(str::from_utf8(&spec.args).unwrap()).unwrap().into();
            }
            Response::Command(
                ordu::internal::execute(&node, command, timeout)
                    .await
                    .unwrap_or_else(Reply::Refused),
            )
        }
        Request::Call { to, payload, timeout } => Response::Call(
            handle_of(&node, to).take(payload).timeout(timeout).await.map(Into::into),
        ),
        Request::Send { to, payload } => {
            let sent = handle_of(&node, to).take(payload).send_at_most_once().await;
            Response::Sent(sent.map(|()| Published::default()))
        }
        Request::Publish { group, payload, .. } => {
            let published = node.groups().publish_at_most_once(group, &payload).await;
            Response::Sent(published.map_err(Into::into))
        }
        Request::Monitor(_) => panic!("the suite sends no {request:?}"),
    };
    drop(caller.send(response));
}

async fn run_node(config: Config, app: TestApp, mut machine: Machine) {
    let node = start_node(config, &app).await;
    let mut events = node.events();
    spawn(async move {
        while let Some(event) = events.next().await {
            app.report(event.unwrap());
        }
    });
    loop {
        if let Input::Request { tag, request } = machine.next_input(Duration::from_secs(1)).await {
            execute(node.clone(), request, tag).await;
        }
    }
}

#[test]
fn own_shell_keeps_the_contract() -> Result<(), ContractViolation> {
    ShellSimulation::new(run_node).check_contract()
}
