//! Operations on a node that is joining or has stopped.

use std::time::Duration;

use ordu::ChildId;
use ordu::error::{QueryError, RequestError, WaitError};

use crate::harness::{Counter, Rig, codes, isolated_node, node_id, some_process, started, waiter};
use crate::names::registration::assert_name_is_refused;

/// The seed does not answer, so the node founds its own cluster after the failure timeout.
#[tokio::test(start_paused = true)]
async fn operations_wait_until_the_node_is_ready() {
    let node = isolated_node().start().await.unwrap();
    let timeout = Duration::from_secs(1);
    assert_eq!(node.wait_ready().timeout(timeout).await, Err(WaitError::NotJoined { timeout }));
    let spawned = node.spawn::<waiter>((), ()).timeout(timeout).await.map(drop);
    assert_eq!(spawned, Err(RequestError::NotReady));
    assert!(!node.is_ready() && !node.is_alone());

    assert!(node.spawn::<waiter>((), ()).await.is_ok());
    assert!(node.is_ready() && node.is_alone());
}

/// The link breaks when `b` has joined, before `a` has learned of that.
#[tokio::test(start_paused = true)]
async fn node_without_the_state_reports_its_progress() {
    let rig = Rig::new();
    let a = started(rig.node("a").child::<Counter>(())).await;
    a.supervisor().start::<Counter>(()).await.unwrap();
    rig.hub().delay(&node_id("b"), a.id(), Duration::from_millis(200));
    let b = rig.node("b").child::<Counter>(()).seeds(["a"]).start().await.unwrap();
    let mut events = b.events();
    while !matches!(events.next().await.unwrap(), Ok(ordu::Event::Joined { .. })) {}
    rig.hub().cut(a.id(), b.id());

    let error = b.wait_ready().await.unwrap_err();
    let WaitError::Bootstrapping { progress, .. } = &error else { panic!("{error}") };
    assert_eq!(progress.silent(), [a.id().clone()]);
    assert!(codes(&b).await.contains(&"bootstrapping"));

    rig.hub().heal();
    b.wait_ready().await.unwrap();
    assert_eq!(b.supervisor().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn operations_on_a_stopped_node_fail_immediately() {
    let node = isolated_node().child::<Counter>(()).start().await.unwrap();
    let mut names = node.registry().subscribe();
    let mut events = node.events();
    let waiting = tokio::spawn(node.wait_ready().timeout(Duration::from_secs(3_600)).into_future());
    assert!(names.next().await.is_some(), "the first event is a snapshot");
    node.abort().await;

    let stopped = Err(WaitError::Stopped { reason: None });
    assert_eq!(waiting.await.unwrap(), stopped);
    assert_eq!(node.wait_ready().timeout(Duration::from_secs(1)).await, stopped);
    assert_eq!(node.wait_stopped().await, None);
    assert_eq!(names.next().await, None);
    assert_eq!(events.next().await, None);
    assert_eq!(node.events().next().await, None);

    let error = || RequestError::NotReady;
    let process = some_process();
    assert_name_is_refused(&node, "x", &process, &error()).await;
    let freed = node.registry().unregister_matching(&process, |_, _| true).await;
    assert_eq!(freed, Err(error().into()));
    let supervisor = node.supervisor();
    let groups = node.groups();
    assert_eq!(supervisor.start::<Counter>(()).await.map(drop), Err(error().into()));
    let child = supervisor.child(ChildId::from_bytes([1; 16]));
    assert_eq!(child.terminate().await, Err(error().into()));
    assert_eq!(node.handle::<Counter>(&process).add(1).await, Err(error().into()));
    assert_eq!(
        node.handle::<Counter>(&process).add(1).send_at_most_once().await,
        Err(error().into())
    );
    assert_eq!(node.spawn::<Counter>((), ()).await.map(drop), Err(error()));
    assert_eq!(node.wait_converged().await, Err(error().into()));
    assert_eq!(groups.join("x", &process).await, Err(error().into()));
    assert_eq!(groups.leave("x", &process).await, Err(error().into()));
    assert_eq!(groups.publish_at_most_once("x", &1).await, Err(error()));

    // Leaving or aborting a node that has stopped succeeds.
    assert_eq!(node.leave().await, Ok(()));
    node.abort().await;
}

/// A monitor can read the view of a node before it has joined and after it has stopped.
///
/// Covers B40 in `tests/BEHAVIOURS.md`.
#[tokio::test(start_paused = true)]
async fn reads_succeed_before_join_and_after_stop() {
    let node = isolated_node().child::<Counter>(()).start().await.unwrap();
    let supervisor = node.supervisor();
    let nothing = || {
        assert_eq!((supervisor.count(), supervisor.children()), (0, Vec::new()));
        assert_eq!((node.members(), node.admin().member_list()), (Vec::new(), None));
        assert_eq!(node.registry().lookup("x"), None);
    };
    nothing();
    assert_eq!(supervisor.quarantined().await.unwrap(), Vec::new());
    assert_eq!(supervisor.plan_moves().await.unwrap().moves, Vec::new());
    node.wait_ready().timeout(Duration::from_secs(10)).await.unwrap();
    supervisor.start::<Counter>(()).await.unwrap();
    assert_eq!(supervisor.children()[0].process.as_ref().unwrap().node(), node.id());
    assert_eq!((supervisor.count(), node.members().len()), (1, 1));
    node.abort().await;
    nothing();
    assert_eq!(supervisor.quarantined().await, Err(QueryError::Stopped));
    assert_eq!(supervisor.stranded().await, Err(QueryError::Stopped));
    assert_eq!(supervisor.plan_moves().await, Err(QueryError::Stopped));
    assert_eq!(node.admin().cordons().await, Err(QueryError::Stopped));
    assert_eq!(node.wait_majority().await, Err(RequestError::NotReady.into()));
}
