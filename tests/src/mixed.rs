//! One scenario for two ordinary nodes and an embedded one, as real processes or under madsim.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use embedding::greeter::{self, Greeter};
use ordu::{Node, NodeBuilder, SupervisorConfig};
use ordu_core::driver::{Request, Response};
use ordu_core::{ChildId, Config, Mode, Name, NodeId, Scope, Target, Voters};
use serde::{Deserialize, Serialize};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The index of the embedded node.
pub const EMBEDDED: usize = 2;

/// Each supervisor has one child. That of the second one needs a lease.
const SUPERVISORS: [&str; 2] = ["default", "exclusive"];
const CHILD: &str = "ada";

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What the scenario asks of a node. The embedded one gets only `Greet`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Ask {
    Greet {
        supervisor: usize,
        guest: String,
    },
    Start,
    /// Drains all nodes but these.
    RunOn(Vec<usize>),
    Converge,
    /// Succeeds if the node has this number of broken links.
    BrokenLinks(usize),
}

pub type Answer = Result<Option<Greeter>, String>;

pub trait MixedCluster {
    fn ask(&self, node: usize, ask: &Ask) -> impl Future<Output = Answer>;
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;
    fn kill(&mut self, node: usize);
    fn restart(&mut self, node: usize);
    /// Cuts a link in both directions, without an error for either end.
    fn cut(&mut self, one: usize, other: usize);
    fn heal(&mut self);
}

fn id(node: &str) -> NodeId {
    NodeId::new(node).expect("the name is valid")
}

pub fn describe_ordinary(node: NodeBuilder) -> NodeBuilder {
    node.child::<Greeter>(()).voters(NODES).supervisor(SupervisorConfig::exclusive(SUPERVISORS[1]))
}

pub fn describe_embedded(config: &mut Config) {
    config.kinds = vec![greeter::KIND.into()];
    config.voters = Some(Voters::new(NODES.map(id)));
    config.modes.insert(Scope::named(SUPERVISORS[1]), Mode::Exclusive);
}

impl Ask {
    pub async fn on_ordinary(&self, node: &Node) -> Answer {
        self.perform(node).await.map_err(|error| error.to_string())
    }

    pub async fn on_embedded(&self, submit: impl AsyncFnOnce(Request) -> Response) -> Answer {
        let Self::Greet { supervisor, guest } = self else {
            panic!("{self:?} needs an ordinary node")
        };
        let child = ChildId::of_name(&Name::new(CHILD).expect("the name is valid"));
        let to = Target::Child(Scope::named(SUPERVISORS[*supervisor]), child);
        let response =
            submit(Request::Call { to, payload: greeter::greet(guest), timeout: CALL_TIMEOUT })
                .await;
        let Response::Call(Ok(reply)) = response else { return Err(format!("{response:?}")) };
        Ok(Some(greeter::decode(&reply).expect("the reply is a greeter")))
    }

    async fn perform(&self, node: &Node) -> Result<Option<Greeter>, Box<dyn Error>> {
        match self {
            Self::Greet { supervisor, guest } => {
                let child = node.supervisor_named(SUPERVISORS[*supervisor])?.get::<Greeter>(CHILD);
                return Ok(Some(child.greet(guest.clone()).timeout(CALL_TIMEOUT).await?));
            }
            Self::Start => {
                for supervisor in SUPERVISORS {
                    node.supervisor_named(supervisor)?.ensure::<Greeter>(CHILD, ()).await?;
                }
            }
            Self::RunOn(hosts) => {
                for host in hosts {
                    node.admin().uncordon(&id(NODES[*host])).await?;
                }
                for other in (0..NODES.len()).filter(|other| !hosts.contains(other)) {
                    node.admin().drain(&id(NODES[other])).await?;
                }
            }
            Self::Converge => node.wait_converged().await?,
            Self::BrokenLinks(expected) => {
                let problems = node.health().await.problems;
                if problems.iter().filter(|problem| problem.code() == "broken-link").count()
                    != *expected
                {
                    return Err(format!("{problems:?}").into());
                }
            }
        }
        Ok(None)
    }
}

/// Moves, a broken link, a partition with a merge, and a kill of each node.
pub async fn run(cluster: impl MixedCluster) {
    let mut scenario = Scenario { cluster, guests: Default::default(), calls: 0 };
    scenario.require(0, &Ask::Start).await;
    scenario.greet_from(&[0, 1, EMBEDDED]).await;
    for host in [0, EMBEDDED, 1, EMBEDDED] {
        scenario.move_to(host).await;
    }

    // The embedded node is an end of the first tunnel, and carries the second one.
    for far_end in [EMBEDDED, 1] {
        scenario.cluster.cut(0, far_end);
        scenario.require(0, &Ask::BrokenLinks(1)).await;
        scenario.move_to(0).await;
        scenario.move_to(far_end).await;
        scenario.cluster.heal();
        scenario.require(0, &Ask::BrokenLinks(0)).await;
    }

    scenario.partition_and_merge().await;

    for victim in 0..NODES.len() {
        let survivors = Vec::from_iter((0..NODES.len()).filter(|node| *node != victim));
        scenario.move_to(victim).await;
        scenario.cluster.kill(victim);
        // A child loses its state with its node.
        scenario.guests = Default::default();
        scenario.require(survivors[0], &Ask::RunOn(vec![0, 1, EMBEDDED])).await;
        scenario.greet_from(&survivors).await;
        scenario.cluster.restart(victim);
        scenario.greet_from(&[victim]).await;
    }
}

struct Scenario<C> {
    cluster: C,
    /// The guests that the child of each supervisor must remember.
    guests: [BTreeSet<String>; 2],
    calls: usize,
}

impl<C: MixedCluster> Scenario<C> {
    async fn move_to(&mut self, host: usize) {
        self.require(0, &Ask::RunOn(vec![host])).await;
        for supervisor in 0..SUPERVISORS.len() {
            self.greet(host, supervisor, |state| state.node == NODES[host]).await;
        }
        self.greet_from(&[0, 1, EMBEDDED]).await;
    }

    async fn partition_and_merge(&mut self) {
        self.require(0, &Ask::RunOn(vec![0, 1, EMBEDDED])).await;
        self.require(0, &Ask::Converge).await;
        self.cluster.cut(0, EMBEDDED);
        self.cluster.cut(1, EMBEDDED);
        let alone = self.greet(EMBEDDED, 0, |_| true).await.guests;
        let majority = self.greet(0, 0, |_| true).await.guests;
        assert!(
            !alone.is_subset(&majority) && !majority.is_subset(&alone),
            "each side has a child"
        );

        // Only the majority runs the exclusive child. An expired lease takes the state with it.
        self.guests[1].clear();
        self.greet(0, 1, |_| true).await;
        let ask = Ask::Greet { supervisor: 1, guest: "minority".into() };
        self.cluster.ask(EMBEDDED, &ask).await.expect_err("the minority has no lease");

        self.cluster.heal();
        let all = self.guests[0].clone();
        for node in 0..NODES.len() {
            self.greet(node, 0, |state| all.is_subset(&state.guests)).await;
        }
    }

    /// The first reply must have all earlier guests, so a restart of a child fails the scenario.
    async fn greet_from(&mut self, nodes: &[usize]) {
        for node in nodes {
            for supervisor in 0..SUPERVISORS.len() {
                let state = self.greet(*node, supervisor, |_| true).await;
                let expected = &self.guests[supervisor];
                assert!(expected.is_subset(&state.guests), "{state:?} lacks some of {expected:?}");
            }
        }
    }

    async fn greet(
        &mut self,
        node: usize,
        supervisor: usize,
        holds: impl Fn(&Greeter) -> bool,
    ) -> Greeter {
        self.calls += 1;
        let guest = self.calls.to_string();
        self.guests[supervisor].insert(guest.clone());
        let ask = Ask::Greet { supervisor, guest };
        self.retry(node, &ask, holds).await.expect("a greeter replies with its state")
    }

    async fn require(&self, node: usize, ask: &Ask) {
        self.retry(node, ask, |_| true).await;
    }

    async fn retry(
        &self,
        node: usize,
        ask: &Ask,
        holds: impl Fn(&Greeter) -> bool,
    ) -> Option<Greeter> {
        let mut last = None;
        for _ in 0..ATTEMPTS {
            match self.cluster.ask(node, ask).await {
                Ok(state) if state.as_ref().is_none_or(&holds) => return state,
                other => last = Some(other),
            }
            self.cluster.sleep(RETRY_PAUSE).await;
        }
        panic!("{ask:?} on {} still gets {last:?}", NODES[node]);
    }
}
