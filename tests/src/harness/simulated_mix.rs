//! Adds the shell of `examples/embedding` to two ordinary nodes on simulated machines.

use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use embedding::Network;
use embedding::greeter::{self, Greeters};
use embedding::shell::Shell;
use ordu::{Event, Name};
use ordu_core::driver::{Access, Request, Response};
use ordu_core::{Address, Command, Reply, Scope};
use ordu_sim::embedding::{EmbeddedNode, Machine};
use ordu_sim::{Cluster, Fault, Host, N1, N2, N3};

use crate::mixed::{self, Answer, Ask, EMBEDDED, MixedCluster};

pub const HOSTS: [Host; 3] = [N1, N2, N3];
const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

struct Sockets(Machine);

impl Network for Sockets {
    fn dial(&mut self, address: Address, timeout: Duration) {
        self.0.dial(address, timeout);
    }

    fn send(&mut self, connection: u64, bytes: Vec<u8>) {
        self.0.send(connection, bytes);
    }

    fn disconnect(&mut self, connection: u64) {
        self.0.disconnect(connection);
    }
}

pub struct Mix {
    pub cluster: Cluster,
    embedded: EmbeddedNode,
}

/// The events of the embedded node.
type Events = Mutex<Vec<Event>>;

impl Mix {
    /// Adds the embedded node, which uses `other_access` if there is one.
    pub async fn boot(cluster: Cluster, other_access: Option<Access>) -> Self {
        let events = cluster.shared::<Events>();
        let embedded = EmbeddedNode::boot(&cluster, N3, move |mut config, access, machine| {
            mixed::describe_embedded(&mut config);
            let events = Arc::clone(&events);
            let log = move |event| {
                assert!(!matches!(event, Event::ContractViolated { .. }), "{event:?}");
                events.lock().unwrap().push(event);
            };
            let app = Greeters { node: N3.to_string(), log };
            let access = other_access.clone().unwrap_or(access);
            let mut shell = Shell::new(config, access, machine.seed(), app).unwrap();
            async move {
                machine.listen();
                let mut sockets = Sockets(machine);
                while let Ok(timeout) = shell.run(&mut sockets) {
                    shell.handle(sockets.0.next_input(timeout).await);
                }
            }
        });
        cluster.sleep(2 * SECOND).await;
        Self { cluster, embedded }
    }

    /// Returns the events of all three nodes so far, each as a line that begins with its node.
    pub fn take_events(&self) -> Vec<String> {
        let own = std::mem::take(&mut *self.cluster.shared::<Events>().lock().unwrap());
        let all = self.cluster.take_events().into_iter().chain(own.into_iter().map(|it| (N3, it)));
        all.map(|(host, event)| format!("{host} {event:?}")).collect()
    }

    pub async fn request(&self, request: Request) -> Response {
        let response = self.embedded.request(request);
        loop {
            match response.try_recv() {
                Err(TryRecvError::Empty) => self.cluster.sleep(MS).await,
                result => return result.unwrap(),
            }
        }
    }

    pub async fn command(&self, command: Command) -> Reply {
        let response = self.request(Request::Command { command, timeout: 10 * SECOND }).await;
        let Response::Command(reply) = response else { panic!("{response:?}") };
        reply
    }

    /// Lets the embedded node start a greeter, which runs on `host`.
    pub async fn start_on(&self, host: usize, child: &str) -> ordu::ProcessId {
        self.ask(0, &Ask::RunOn(vec![host])).await.unwrap();
        self.cluster.wait_converged().await;
        let reply =
            self.command(Command::Start { scope: scope(), spec: greeter::spec(name(child)) }).await;
        let Reply::Start(Ok(started)) = reply else { panic!("{reply:?}") };
        assert_eq!(*started.process.node(), HOSTS[host].id());
        started.process
    }
}

impl MixedCluster for Mix {
    async fn ask(&self, node: usize, ask: &Ask) -> Answer {
        // A restarted machine needs a moment to have a node.
        self.cluster.sleep(10 * MS).await;
        let answer = match node {
            EMBEDDED => ask.on_embedded(async |request| self.request(request).await).await,
            _ => ask.on_ordinary(&self.cluster.node(HOSTS[node])).await,
        };
        self.cluster.note(format_args!("{ask:?} on {}: {answer:?}", HOSTS[node]));
        answer
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.sleep(duration).await;
    }

    fn kill(&mut self, node: usize) {
        self.cluster.kill(HOSTS[node]);
    }

    fn restart(&mut self, node: usize) {
        self.cluster.kill(HOSTS[node]);
        self.cluster.inject(Fault::Boot(HOSTS[node]));
    }

    fn cut(&mut self, one: usize, other: usize) {
        self.cluster.partition(&[HOSTS[one]], &[HOSTS[other]]);
    }

    fn heal(&mut self) {
        self.cluster.heal();
    }
}

pub fn scope() -> Scope {
    Scope::named("default")
}

pub fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}
