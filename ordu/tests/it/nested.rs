//! Nested children, on real sockets.

use std::time::Duration;

use ordu::{ChildId, ChildSpec, Context, Node, Process, Restart, StartChildError, StartError};

use crate::cluster::started;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts the given number of workers as nested children, or finds the existing ones.
struct Team;

/// Ends after the first message.
struct Worker;

impl Process for Team {
    const KIND: &'static str = "team";
    type Args = usize;
    type Message = ();
    type Reply = ();

    async fn start(workers: usize, context: &mut Context<Self>) -> Result<Self, StartError> {
        let own =
            context.child_id().ok_or_else(|| StartError::new("a team must run as a child"))?;
        let supervisor = context.node().supervisor("default");
        context.spawn(async move {
            for number in 0..workers {
                let worker = ChildSpec::new::<Worker>(&()).parent(own);
                let found = supervisor.ensure(format!("{own}/{number}"), worker).await;
                drop(found.expect("cannot start a worker"));
            }
        });
        Ok(Self)
    }

    async fn handle(&mut self, (): (), _: &mut Context<Self>) {}
}

impl Process for Worker {
    const KIND: &'static str = "worker";
    type Args = ();
    type Message = ();
    type Reply = ();

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self)
    }

    async fn handle(&mut self, (): (), context: &mut Context<Self>) {
        context.stop();
    }
}

/// Waits until `count` workers of `team` run, as seen by `node`.
async fn wait_until(node: &Node, team: ChildId, count: usize) {
    let workers = || {
        let workers = node.supervisor("default").children_of(team);
        workers.iter().filter(|worker| worker.process.is_some()).count()
    };
    let wait = async {
        while workers() != count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap();
}

/// B24. Workers are restarted when they end. After a restart of their team, its next process finds
/// them again. They end with the team.
#[tokio::test]
async fn nested_children_end_with_their_parent() {
    let node_builder = |id: &str| Node::builder(id).kind::<Team>().kind::<Worker>();
    let a = started(node_builder("a")).await;
    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    let supervisor = a.supervisor("default");
    let team = supervisor.start_child(ChildSpec::new::<Team>(&4)).await.unwrap();
    wait_until(&b, team.id(), 4).await;

    let workers = supervisor.children_of(team.id());
    let worker = supervisor.child(workers[0].id).unwrap();
    worker.typed::<Worker>().call(&()).await.unwrap();
    wait_until(&b, team.id(), 4).await;
    team.restart().await.unwrap();
    wait_until(&a, team.id(), 4).await;
    let ids = |workers: Vec<ordu::ChildView>| workers.iter().map(|w| w.id).collect::<Vec<_>>();
    assert_eq!(
        ids(supervisor.children_of(team.id())),
        ids(workers),
        "the team found the existing workers"
    );

    b.supervisor("default").terminate_child(team.id()).await.unwrap();
    wait_until(&a, team.id(), 0).await;
    let late = ChildSpec::new::<Worker>(&()).restart(Restart::Transient).parent(team.id());
    let late = supervisor.start_child(late).await;
    assert_eq!(late.unwrap_err(), StartChildError::NoParent { parent: team.id() });
    a.abort().await;
    b.abort().await;
}
