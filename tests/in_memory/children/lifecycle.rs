//! What processes can do while they start and while they stop.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::error::StartChildError;
use ordu::{Context, Node, ProcessId, Restart, StartError, StopReason};

use crate::harness::{isolated_node, started};

/// For each [`Guest`] that has stopped, its name and whether its operations during the stop
/// succeeded.
type StopResults = Arc<Mutex<Vec<(String, bool)>>>;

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
        self.node.registry().register(name, &self.process).await?;
        self.node.groups().join(place, &self.process).await?;
        Ok(())
    }
}

#[ordu::child(kind = "guest", env = StopResults, stateless)]
impl Guest {
    async fn new(name: String, cx: &mut Context<Self>) -> Result<Self, StartError> {
        let guest = Self { name, node: cx.node().clone(), process: cx.process_id().clone() };
        guest.register_and_join("lobby").await?;
        cx.sleep(Duration::from_secs(1)).await;
        if guest.name == "fails" { Err(StartError::new("no room")) } else { Ok(guest) }
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    #[ordu(stop)]
    async fn stop(&mut self, _reason: StopReason, cx: &mut Context<Self>) {
        let registry = self.node.registry();
        let name = format!("lobby/{}", self.name);
        let change = registry.update(name, &self.process, |_| "leaves").await;
        let is_done = change.is_ok() && self.register_and_join("door").await.is_ok();
        cx.env().lock().unwrap().push((self.name.clone(), is_done));
    }
}

/// A process can hold names and be in groups from its start function until it has stopped, also
/// while its node leaves. A process that fails to start leaves nothing behind.
#[tokio::test(start_paused = true)]
async fn process_can_register_names_during_start_and_stop() {
    let results = StopResults::default();
    let node = started(isolated_node().child::<Guest>(Arc::clone(&results))).await;
    let registry = node.registry();
    let groups = node.groups();
    let guest = |name: &str| node.supervisor().ensure::<Guest>(name, name.to_owned());

    let start = tokio::spawn(guest("a").into_future());
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(registry.lookup("lobby/a").is_some(), "the child is still starting");
    assert_eq!(registry.get::<Guest>("lobby/a").name().await, Ok("a".to_owned()));
    let a = start.await.unwrap().unwrap();
    assert_eq!(registry.names_of(&a.as_handle().process_id().unwrap()).len(), 1);

    let temporary = guest("fails").restart(Restart::Temporary);
    let failed = temporary.await.unwrap_err();
    assert!(matches!(failed, StartChildError::Failed { .. }), "{failed}");
    assert_eq!((registry.lookup("lobby/fails"), groups.count("lobby")), (None, 1));

    let next = a.as_handle().restart().await.unwrap();
    let members = groups.members("lobby");
    assert!(members.iter().map(|member| &member.process).eq([&next]), "{members:?}");

    a.as_handle().terminate().await.unwrap();
    assert_eq!((registry.count(), groups.names().len()), (0, 0));
    guest("b").await.unwrap();
    node.leave().await.unwrap();
    assert_eq!(*results.lock().unwrap(), ["a", "a", "b"].map(|name| (name.to_owned(), true)));
}
