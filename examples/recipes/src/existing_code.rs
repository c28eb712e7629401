//! Supervises the code that you have: a loop, some tasks, and an actor from another library.
//!
//! Each should run once in the cluster, and start again when it fails or its machine does. You need
//! not rewrite any of them, but there is one rule: **Ordu stops a child by dropping its future, so
//! all work must belong to that future.**
//!
//! `cargo run -p recipes -- existing-code` prints:
//!
//! ```text
//! the actor counts 42
//! running: {"JoinSet", "cx.spawn", "plain future", "tokio::spawn"}
//! after their children have ended: {"tokio::spawn"}
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kameo::actor::{Actor, ActorRef, Spawn as _};
use kameo::error::Infallible;
use kameo::message::Message;
use ordu::{Context, Node, NodeBuilder};
use tokio::task::JoinSet;
use tokio::time::sleep;

const MOMENT: Duration = Duration::from_millis(100);

/// The names of the loops that are running, so that the program can show them.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<BTreeSet<&'static str>>>);

impl Running {
    fn names(&self) -> std::sync::MutexGuard<'_, BTreeSet<&'static str>> {
        self.0.lock().expect("nothing panics under the lock")
    }
}

/// Removes a name when its loop is dropped.
struct Entry(Running, &'static str);

impl Drop for Entry {
    fn drop(&mut self) {
        self.0.names().remove(self.1);
    }
}

/// Stands in for code that you have, which knows nothing of Ordu.
async fn import(name: &'static str, running: Running) -> std::io::Result<()> {
    running.names().insert(name);
    let _entry = Entry(running, name);
    loop {
        sleep(MOMENT).await;
    }
}

/// Supervises a plain future. An error or a panic restarts the child.
///
/// The `select!` makes it end as soon as it is told to stop. Without that, Ordu would wait for the
/// grace period of 5 s, and then drop it.
#[ordu::child(env = Running)]
async fn importer(cx: Context<Self>) -> std::io::Result<()> {
    tokio::select! {
        biased;
        _ = cx.stopped() => Ok(()),
        result = import("plain future", cx.env().clone()) => result,
    }
}

/// Starts a task in three ways, of which the last one is wrong.
///
/// If a library spawns tasks of its own, call its shutdown method after `cx.stopped()`, and protect
/// its writes with a fencing token.
#[ordu::child(env = Running)]
async fn spawner(cx: Context<Self>) {
    // Prefer `cx.spawn`. Such a task ends with the child, fails the child if it panics, and is not
    // polled after a lease has expired.
    let running = cx.env().clone();
    cx.spawn(async { import("cx.spawn", running).await.expect("a panic fails the child") });

    // A `JoinSet` aborts its tasks when it is dropped, which suits code that has no context. The
    // tasks may run for a moment longer.
    let mut tasks = JoinSet::new();
    tasks.spawn(import("JoinSet", cx.env().clone()));

    // Wrong: nothing ends this task. It keeps running after the child has been terminated, has
    // moved or has lost its lease, and each restart adds another copy.
    tokio::spawn(import("tokio::spawn", cx.env().clone()));

    cx.stopped().await;
}

/// An actor that you have.
struct Tally(u64);

impl Actor for Tally {
    type Args = u64;
    type Error = Infallible;

    async fn on_start(first: u64, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(Self(first))
    }
}

struct Add(u64);

impl Message<Add> for Tally {
    type Reply = u64;

    async fn handle(&mut self, Add(more): Add, _: &mut kameo::message::Context<Self, u64>) -> u64 {
        self.0 = self.0.checked_add(more).expect("the tally has overflowed");
        self.0
    }
}

/// The child that runs the actor, and lets other nodes call it.
///
/// An actor library calls `tokio::spawn` when you spawn an actor. With kameo, you can prepare the
/// actor instead, and run it in a task of the child. The child's methods forward the messages that
/// other nodes need, and the end of the actor fails the child. With a library that always spawns,
/// such as ractor, keep the actor's reference in the struct, and kill the actor in `Drop`.
///
/// The actor's state lives outside the child, so it starts from its arguments after each move. To
/// take it along, make it the state of the child.
struct SupervisedTally(ActorRef<Tally>);

#[ordu::child(stateless)]
impl SupervisedTally {
    fn new(first: u64, cx: &mut Context<Self>) -> Self {
        let prepared = Tally::prepare();
        let actor = prepared.actor_ref().clone();
        let child = cx.handle();
        cx.spawn(async move {
            let end = prepared.run(first).await.map(|(_, reason)| reason);
            child.actor_ended(format!("{end:?}")).send_at_most_once().await.ok();
        });
        Self(actor)
    }

    async fn add(&self, more: u64) -> Result<u64, String> {
        self.0.ask(Add(more)).await.map_err(|error| error.to_string())
    }

    fn actor_ended(&self, reason: String, cx: &Context<Self>) {
        cx.fail(reason);
    }
}

fn with_children(node: NodeBuilder, running: &Running) -> NodeBuilder {
    node.child::<importer>(running.clone())
        .child::<spawner>(running.clone())
        .child::<SupervisedTally>(())
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let running = Running::default();
    let node = with_children(Node::builder("a"), &running).start().await?;
    let supervisor = node.supervisor();

    let tally = supervisor.ensure::<SupervisedTally>("tally", 40).await?;
    println!("the actor counts {}", tally.add(2).await??);

    let first = supervisor.ensure::<importer>("importer", ()).await?;
    let second = supervisor.ensure::<spawner>("spawner", ()).await?;
    while running.names().len() < 4 {
        sleep(MOMENT).await;
    }
    println!("running: {:?}", running.names());

    first.terminate().await?;
    second.terminate().await?;
    while 1 < running.names().len() {
        sleep(MOMENT).await;
    }
    println!("after their children have ended: {:?}", running.names());
    Ok(())
}

#[cfg(test)]
mod tests {
    use ordu::test::Network;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn actor_restarts_after_a_panic_and_after_the_loss_of_its_node() {
        let running = Running::default();
        let [a, b] = Network::new().cluster(["a", "b"], |node| with_children(node, &running)).await;
        let tally = a.supervisor().ensure::<SupervisedTally>("tally", 40).await.unwrap();
        tally.add(u64::MAX).await.unwrap().unwrap_err();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(tally.add(1).await, Ok(Ok(41)));

        let host = tally.as_handle().process_id().unwrap().node().clone();
        let (victim, survivor) = if host == *a.id() { (a, b) } else { (b, a) };
        victim.abort().await;
        sleep(Duration::from_secs(10)).await;
        let tally = survivor.supervisor().get::<SupervisedTally>("tally");
        assert_eq!(tally.add(2).await, Ok(Ok(42)));
    }
}
