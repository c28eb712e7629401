//! What processes can do while they start and while they stop.

use std::sync::Mutex;
use std::time::Duration;

use ordu::{
    CallError, ChildSpec, Context, Node, Process, ProcessId, Restart, StartChildError, StartError,
    StopReason,
};

use crate::isolated::isolated_node;
use crate::not_ready::Echo;

/// For each [`Guest`] that has stopped, its name and whether its operations during the stop
/// succeeded.
static STOP_RESULTS: Mutex<Vec<(String, bool)>> = Mutex::new(Vec::new());

/// Registers a name and joins a group while it starts, which takes one second, and again while it
/// stops. The guest named "fails" does not start.
struct Guest {
    name: String,
    node: Node,
    process: ProcessId,
}

impl Guest {
    async fn register_and_join(&self, place: &str) -> Result<(), StartError> {
        let name = format!("{place}/{}", self.name);
        self.node.registry("default").register(name, &self.process).await?;
        self.node.groups("default").join(place, &self.process).await?;
        Ok(())
    }
}

impl Process for Guest {
    const KIND: &'static str = "guest";
    type Args = String;
    type Message = ();
    type Reply = String;

    async fn start(name: String, context: &mut Context<Self>) -> Result<Self, StartError> {
        let (node, process) = (context.node().clone(), context.process_id().clone());
        let guest = Self { name, node, process };
        guest.register_and_join("lobby").await?;
        context.sleep(Duration::from_secs(1)).await;
        if guest.name == "fails" { Err(StartError::new("no room")) } else { Ok(guest) }
    }

    async fn handle(&mut self, (): (), _: &mut Context<Self>) -> String {
        self.name.clone()
    }

    async fn stop(&mut self, _: StopReason, _: &mut Context<Self>) {
        let registry = self.node.registry("default");
        let change = registry.update(self.name.as_str(), &self.process, |_| "leaves").await;
        let is_done = change.is_ok() && self.register_and_join("door").await.is_ok();
        STOP_RESULTS.lock().unwrap().push((self.name.clone(), is_done));
    }
}

/// A process can hold names and be in groups from its start function until it has stopped, also
/// while its node leaves. A process that fails to start leaves nothing behind.
#[tokio::test(start_paused = true)]
async fn process_can_register_names_during_start_and_stop() {
    let node = isolated_node().kind::<Guest>().start().await.unwrap();
    node.wait_ready().timeout(Duration::from_secs(10)).await.unwrap();
    let (registry, groups) = (node.registry("default"), node.groups("default"));
    let guest = |name: &str| ChildSpec::new::<Guest>(&name.to_owned()).named(name);
    let supervisor = node.supervisor("default");

    let start = tokio::spawn(supervisor.start_child(guest("a")).into_future());
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(registry.lookup("lobby/a").is_some(), "the child is still starting");
    assert_eq!(registry.call::<Guest>("lobby/a", &()).await, Ok("a".to_owned()));
    let a = start.await.unwrap().unwrap();
    assert_eq!(registry.names_of(&a.process()).len(), 2);

    let temporary = guest("fails").restart(Restart::Temporary);
    let failed = supervisor.start_child(temporary).await.unwrap_err();
    assert!(matches!(failed, StartChildError::Failed { .. }), "{failed}");
    assert_eq!((registry.lookup("lobby/fails"), groups.count("lobby")), (None, 1));

    a.terminate().await.unwrap();
    assert_eq!((registry.count(), groups.names().unwrap().len()), (0, 0));
    supervisor.start_child(guest("b")).await.unwrap();
    node.leave().await.unwrap();
    let answers = [("a".to_owned(), true), ("b".to_owned(), true)];
    assert_eq!(*STOP_RESULTS.lock().unwrap(), answers);
}

/// A child of a kind that no member can run is rejected at once, and nothing remains of it.
#[tokio::test(start_paused = true)]
async fn child_of_unknown_kind_is_refused_immediately() {
    let node = isolated_node().kind::<Guest>().start().await.unwrap();
    node.wait_ready().timeout(Duration::from_secs(10)).await.unwrap();
    let supervisor = node.supervisor("default");
    let spec = || ChildSpec::of_kind("gost", &());
    let began = tokio::time::Instant::now();
    let refused = StartChildError::UnknownKind { kind: "gost".to_owned() };
    assert_eq!(supervisor.start_child(spec()).await.unwrap_err(), refused);
    assert_eq!(supervisor.ensure("g", spec()).await.unwrap_err(), refused);
    assert!(began.elapsed() < Duration::from_secs(1));
    assert_eq!(supervisor.count(), 0);
    node.abort().await;
}

#[tokio::test(start_paused = true)]
async fn handle_keeps_the_last_process_of_its_child() {
    let node = isolated_node().kind::<Echo>().start().await.unwrap();
    node.wait_ready().timeout(Duration::from_secs(10)).await.unwrap();
    let spec = ChildSpec::new::<Echo>(&());
    let child = node.supervisor("default").start_child(spec).await.unwrap();
    let first = child.process();
    let second = child.restart().await.unwrap();
    assert_ne!(first, second);
    child.terminate().await.unwrap();
    assert_eq!(child.process(), second);
    assert_eq!(child.call(&1).await, Err(CallError::NotFound));
    node.abort().await;
}
