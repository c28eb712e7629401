//! Clusters of several nodes in one program, on real sockets.

use std::time::Duration;

use ordu::config::Role;
use ordu::inspect::MemberStatus;
use ordu::registry::{NameEvent, ValueChange};
use ordu::{
    CallError, CallFailure, Context, Event, ExitReason, LeaveError, Node, NodeBuilder, Replicas,
    RequestError, Restart, StartChildError, StartError, StartReason, WriteError,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A counter that fails on request, and hands its total over to its next process.
#[derive(serde::Serialize, serde::Deserialize)]
struct Counter {
    total: u64,
}

#[ordu::process(kind = "counter")]
impl Counter {
    fn new(first: Option<u64>) -> Result<Self, StartError> {
        Ok(Self { total: first.ok_or_else(|| StartError::new("missing initial value"))? })
    }

    fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.total
    }

    fn start_reason(&self, cx: &mut Context<Self>) -> StartReason {
        cx.start_reason()
    }

    fn panic(&self) {
        panic!("on demand")
    }

    fn exit(&self, cx: &mut Context<Self>) -> u64 {
        cx.stop();
        self.total
    }

    async fn hang(&self, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(3_600)).await;
    }

    #[ordu(receive)]
    fn receive(&mut self, more: u64) {
        self.total += more;
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.total += other.total;
    }
}

fn node_builder(id: &str) -> NodeBuilder {
    Node::builder(id).kind::<Counter>(()).registry("tools").groups("rooms")
}

pub(crate) async fn started(builder: NodeBuilder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_ready().timeout(TIMEOUT).await.unwrap();
    node
}

/// Starts three nodes of one cluster.
pub(crate) async fn three_nodes() -> [Node; 3] {
    let a = started(node_builder("a")).await;
    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    let c = started(node_builder("c").seeds([a.local_addr()])).await;
    c.wait_converged().timeout(TIMEOUT).await.unwrap();
    [a, b, c]
}

/// Waits until `is_so` returns `true`. Panics after [`TIMEOUT`].
pub(crate) async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !is_so().await {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Lets the nodes leave in turn. The last one loses the states of the remaining children.
async fn leave_all<const N: usize>(nodes: [Node; N]) {
    for (node, later) in nodes.iter().zip((0..N).rev()) {
        let left = node.leave().await;
        let is_lost = matches!(left, Err(LeaveError::StateLost { .. }));
        assert!(left.is_ok() || is_lost && later == 0, "{left:?}");
    }
}

#[tokio::test]
async fn named_child_can_be_called_from_every_node() {
    let [a, b, c] = three_nodes().await;
    let mut names = c.registry("default").subscribe().unwrap();
    assert_eq!(names.next().await, Some(NameEvent::Snapshot { names: vec![], missed: 0 }));

    let cart = a.supervisor("default").ensure::<Counter>("cart/7", Some(40)).await.unwrap();
    a.registry("default").register("alias", &cart).await.unwrap();
    let Some(NameEvent::Registered { found, .. }) = names.next().await else {
        panic!("expected the name to be registered")
    };
    assert_eq!(Some(found.process), cart.process_id());

    for (node, total) in [(&c, 41), (&b, 42), (&a, 43)] {
        wait_until("the name on every node", async || {
            node.supervisor("default").lookup("cart/7").is_some()
                && node.registry("default").lookup("alias").is_some()
        })
        .await;
        let told = node.supervisor("default").get::<Counter>("cart/7").add(1).await;
        assert_eq!(told, Ok(total));
    }
    assert_eq!(cart.add(0).await, Ok(43));
    assert_eq!(b.handle::<Counter>(cart.process_id().unwrap()).add(0).await, Ok(43));
    cart.add(7).send().await.unwrap();

    // Both names stay taken until the child ends.
    let again = b.supervisor("default").ensure::<Counter>("cart/7", Some(40)).await.unwrap();
    assert_eq!(again.process_id().unwrap(), cart.process_id().unwrap());
    let other = b.spawn::<Counter>((), Some(0)).await.unwrap();
    let taken = b.registry("default").register("alias", &other).await;
    assert!(matches!(taken, Err(WriteError::NameTaken { .. })), "{taken:?}");

    // Other nodes see the same child, and can terminate it.
    let same = b.handle::<Counter>(&b.supervisor("default").child(cart.child_id().unwrap()));
    wait_until("the message from a", async || same.add(0).await == Ok(50)).await;
    assert_eq!((b.supervisor("default").count(), b.registry("default").count()), (1, 1));
    same.terminate().await.unwrap();
    for node in [&a, &b, &c] {
        wait_until("the child to be removed", async || node.supervisor("default").count() == 0)
            .await;
        let names = node.registry("default");
        wait_until("the name to be removed", async || names.lookup("alias").is_none()).await;
        let call = node.supervisor("default").get::<Counter>("cart/7").start_reason();
        assert_eq!(call.await, Err(CallError::NotFound));
    }
    leave_all([a, b, c]).await;
}

/// B139. The handle of a child remains valid after a restart, but the id of its old process does
/// not.
#[tokio::test]
async fn panicked_child_restarts_but_finished_child_does_not() {
    let a = started(node_builder("a")).await;
    let supervisor = a.supervisor("default");
    let mut events = a.events();

    let child = supervisor.start::<Counter>(Some(1)).await.unwrap();
    let first = child.process_id().unwrap();
    let lost = child.panic().await;
    assert_eq!(lost, Err(CallFailure::Ended.at(first.clone())));
    wait_until("the child to run again", async || {
        child.start_reason().await == Ok(StartReason::Restarted)
    })
    .await;
    assert_ne!(child.process_id().unwrap(), first);
    let failed = events.next().await.unwrap().unwrap();
    assert!(
        matches!(&failed, Event::ChildFailed { reason, .. } if reason == "it panicked: on demand"),
        "{failed:?}"
    );
    let stale = a.handle::<Counter>(&first).start_reason().await;
    assert_eq!(stale, Err(CallFailure::NoProcess.at(first)));

    let once = supervisor.start::<Counter>(Some(1)).restart(Restart::Transient).await.unwrap();
    assert_eq!(once.exit().await, Ok(1));
    wait_until("the child to end", async || {
        supervisor.children().iter().all(|child| Some(child.id) != once.child_id())
    })
    .await;

    let error = supervisor.start::<Counter>(None).await.map(|_| ());
    let reason = "missing initial value".to_owned();
    assert_eq!(error, Err(StartChildError::Failed { reason }));
    leave_all([a]).await;
}

/// B136. A process that does not stop by itself is stopped by force.
#[tokio::test]
async fn call_to_hanging_process_times_out() {
    let a = started(node_builder("a")).await;
    let start = a.supervisor("default").start::<Counter>(Some(1));
    let child = start.grace(Duration::from_millis(200)).await.unwrap();
    let timeout = Duration::from_millis(300);
    let begin = tokio::time::Instant::now();
    let call = child.hang().timeout(timeout);
    let hung = tokio::time::timeout(TIMEOUT, call).await.expect("the call times out");
    assert_eq!(hung, Err(CallError::TimedOut { timeout }));
    assert!(timeout <= begin.elapsed());

    // The process still hangs, so it is stopped after its grace period.
    child.terminate().await.unwrap();
    leave_all([a]).await;
}

#[tokio::test]
async fn children_of_departed_node_start_elsewhere() {
    let [a, b, c] = three_nodes().await;
    let supervisor = a.supervisor("default");
    let mut children = Vec::new();
    for first in 0..30 {
        children
            .push(supervisor.ensure::<Counter>(format!("n/{first}"), Some(first)).await.unwrap());
    }
    let on_c = children.iter().filter(|child| child.process_id().unwrap().node() == c.id()).count();
    assert!(0 < on_c, "no child runs on c; choose other names");

    c.leave().await.unwrap();
    assert_eq!(c.wait_stopped().await, Some(ExitReason::Left));
    for (first, child) in (0_u64..).zip(&children) {
        wait_until("the child to run again", async || child.add(0).await == Ok(first)).await;
        assert_ne!(child.process_id().unwrap().node(), c.id());
    }
    a.wait_converged().timeout(TIMEOUT).await.unwrap();
    assert_eq!(supervisor.count(), 30);
    leave_all([a, b]).await;
}

#[tokio::test]
async fn children_of_crashed_node_start_elsewhere() {
    let [a, b, c] = three_nodes().await;
    let supervisor = a.supervisor("default");
    let mut children = Vec::new();
    for first in 0..30 {
        children
            .push(supervisor.ensure::<Counter>(format!("n/{first}"), Some(first)).await.unwrap());
    }
    assert!(children.iter().any(|child| child.process_id().unwrap().node() == c.id()));

    c.abort().await;
    for child in &children {
        wait_until("the child to run again", async || {
            child.add(0).timeout(Duration::from_secs(1)).await.is_ok()
        })
        .await;
        assert_ne!(child.process_id().unwrap().node(), c.id());
    }
    let down = a.members().into_iter().find(|member| member.node == *c.id()).unwrap();
    assert_eq!(down.status, MemberStatus::Down);
    leave_all([a, b]).await;
}

#[tokio::test]
async fn names_of_unsupervised_process_end_with_it() {
    let [a, b, c] = three_nodes().await;
    let echo = a.spawn::<Counter>((), Some(0)).await.unwrap().process_id().unwrap();

    // Another node registers the name, with a value. Once all members have it, all can read it.
    let registry = b.registry("tools");
    let register = registry.register("echo", echo.clone()).value("v1");
    register.replicated(Replicas::All).await.unwrap();
    registry.register("echo/2", echo.clone()).await.unwrap();
    let found = c.registry("tools").lookup("echo").unwrap();
    assert_eq!((found.process, &*found.value), (echo.clone(), b"v1".as_slice()));
    assert_eq!(c.registry("default").lookup("echo"), None);
    let told = c.registry("tools").get::<Counter>("echo").add(5).await;
    assert_eq!(told, Ok(5));
    wait_until("both names", async || c.registry("tools").names_of(&echo).len() == 2).await;

    registry.unregister("echo/2", echo.clone()).await.unwrap();
    wait_until("one name", async || c.registry("tools").names_of(&echo).len() == 1).await;

    // When the process ends, its names are released.
    a.handle::<Counter>(&echo).exit().send().await.unwrap();
    for node in [&a, &b, &c] {
        wait_until("the names to be released", async || node.registry("tools").count() == 0).await;
        assert_eq!(node.registry("tools").lookup("echo"), None);
    }
    leave_all([a, b, c]).await;
}

/// B127. A node that has caught up with the token of a write shows this write.
#[tokio::test]
async fn causal_token_makes_writes_visible_elsewhere() {
    let [a, b, c] = three_nodes().await;
    let cart = a.supervisor("default").ensure::<Counter>("cart/1", Some(0)).await.unwrap();
    for number in 0..20 {
        let name = format!("alias/{number}");
        let mut token = a.registry("default").register(&*name, &cart).await.unwrap();
        token.join(&cart.causal_token());
        for node in [&b, &c] {
            node.wait_for(&token).timeout(TIMEOUT).await.unwrap();
            let found = node.registry("default").lookup(&name).unwrap();
            assert_eq!(found.process, cart.process_id().unwrap());
            let child = node.supervisor("default").lookup("cart/1").unwrap();
            assert_eq!(child.process, Some(found.process));
        }
    }
    leave_all([a, b, c]).await;
}

/// * B69. A process holds the names that it gets through different nodes.
/// * B75. Queries return the same result on every member.
/// * B77. An unregistered name is released at once on this node, and soon on the others.
/// * All nodes see the same members of a group, and a published message reaches all members.
#[tokio::test]
async fn names_and_groups_are_equal_on_every_node() {
    let [a, b, c] = three_nodes().await;
    let idle = a.spawn_fn(async |cx: Context| drop(cx.stopped().await)).await.unwrap();
    for (node, name) in [(&a, "cart/1"), (&b, "cart/2"), (&c, "other")] {
        let register = node.registry("tools").register(name, &idle).value("0");
        register.replicated(Replicas::All).await.unwrap();
    }
    for node in [&a, &b, &c] {
        let registry = node.registry("tools");
        let carts = registry.select().prefix("cart/").names().unwrap();
        assert_eq!(format!("{carts:?}"), r#"["cart/1", "cart/2"]"#);
        assert_eq!(registry.names_of(&idle).len(), 3);

        // Each node increments the same value, and reads its own write.
        let add = |old: &ordu::Blob| (old.to_string().parse::<u64>().unwrap() + 1).to_string();
        let ValueChange { new, .. } = registry.update("cart/1", &idle, add).await.unwrap();
        assert_eq!(registry.lookup("cart/1").unwrap().value, new);
    }
    let total = || a.registry("tools").lookup("cart/1").unwrap().value.to_string();
    wait_until("all three updates", async || total() == "3").await;
    b.registry("tools").unregister("cart/2", &idle).await.unwrap();
    assert_eq!(b.registry("tools").lookup("cart/2"), None);
    wait_until("the name to be released", async || c.registry("tools").lookup("cart/2").is_none())
        .await;

    let mut counters = Vec::new();
    for node in [&a, &b, &c] {
        let counter = node.spawn::<Counter>((), Some(0)).await.unwrap().process_id().unwrap();
        node.groups("rooms").join("lobby", &counter).await.unwrap();
        counters.push(counter);
    }
    let child = a.supervisor("default").start::<Counter>(Some(0)).await.unwrap();
    let shows_child =
        async || b.supervisor("default").child(child.child_id().unwrap()).process_id().is_some();
    wait_until("the child on b", shows_child).await;
    b.groups("rooms").join("lobby", &child).metadata("a child").await.unwrap();
    let everywhere = async || [&a, &b, &c].iter().all(|n| n.groups("rooms").count("lobby") == 4);
    wait_until("four members", everywhere).await;
    let sent = c.groups("rooms").publish("lobby", &7).await.unwrap();
    assert_eq!((sent.nodes, sent.members, sent.unreachable), (3, 4, 0));
    counters.push(child.process_id().unwrap());
    for counter in &counters {
        let heard = async || c.handle::<Counter>(counter).add(0).await == Ok(7);
        wait_until("the published message", heard).await;
    }
    let members = c.groups("rooms").members("lobby").unwrap();
    let of_child =
        members.iter().find(|member| member.process == child.process_id().unwrap()).unwrap();
    assert_eq!(&*of_child.metadata, b"a child");
    leave_all([a, b, c]).await;
}

#[tokio::test]
async fn client_can_start_and_call_children() {
    let a = started(node_builder("a").label("zone", "north")).await;
    let shell = node_builder("shell").role(Role::Client).label("of", "an operator");
    let shell = started(shell.seeds([a.local_addr()])).await;
    shell.wait_converged().timeout(TIMEOUT).await.unwrap();

    let cart = shell.supervisor("default").ensure::<Counter>("cart/7", Some(40)).await.unwrap();
    assert_eq!(cart.process_id().unwrap().node(), a.id());
    assert_eq!(cart.add(2).await, Ok(42));
    for node in [&a, &shell] {
        let members = node.members();
        let roles: Vec<Role> = members.iter().map(|member| member.role).collect();
        assert_eq!(roles, [Role::Worker, Role::Client]);
        assert_eq!(members[0].labels.value("zone"), Some("north"));
        assert_eq!(members[1].labels.value("of"), Some("an operator"));
        assert_eq!((members[0].kinds.len(), members[1].kinds.len()), (1, 0));
    }

    // The client leaves, and the child continues to run.
    shell.leave().await.unwrap();
    let cart = a.supervisor("default").get::<Counter>("cart/7");
    assert_eq!(cart.process_id().unwrap().node(), a.id());
    let total = cart.add(0).await;
    assert_eq!(total, Ok(42));
    leave_all([a]).await;
}

/// `ensure` returns the existing child with the name, even if the specification differs.
#[tokio::test]
async fn ensure_returns_the_existing_child() {
    let [a, b, c] = three_nodes().await;
    let cart = a.supervisor("default").ensure::<Counter>("cart/7", Some(40)).await.unwrap();
    assert_eq!(cart.was_replicated(), Some(true), "this call started the child");
    for node in [&a, &b, &c] {
        let found = node.supervisor("default").ensure::<Counter>("cart/7", Some(0)).await.unwrap();
        assert_eq!(
            (found.child_id().unwrap(), found.was_replicated()),
            (cart.child_id().unwrap(), None)
        );
        let total = found.add(1).await.unwrap();
        assert!(matches!(total, 41..=43), "{total:?}");
    }
    // The name is free in another supervisor.
    let other = c.supervisor("other").ensure::<Counter>("cart/7", Some(1)).await.unwrap();
    assert_ne!(other.process_id(), cart.process_id());
    assert_eq!(other.add(0).await, Ok(1));
    let error = c.supervisor("default").ensure::<Counter>("", Some(1)).await.unwrap_err();
    assert!(matches!(error, StartChildError::Request(RequestError::BadName(_))), "{error}");
    for node in [a, b, c] {
        node.abort().await;
    }
}
