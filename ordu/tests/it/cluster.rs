//! Clusters of several nodes in one program, on real sockets.

use std::time::Duration;

use ordu::{
    CallError, CallFailure, ChildSpec, Context, Event, ExitReason, Incoming, LeaveError,
    MemberStatus, NameEvent, Node, NodeBuilder, Process, Replicas, RequestError, Restart, Role,
    StartChildError, StartError, StartReason, State, ValueChange, WriteError,
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A counter that fails on request, and hands its total over to its next process.
struct Counter {
    total: u64,
    reason: StartReason,
}

#[derive(serde::Serialize, serde::Deserialize)]
enum CounterMessage {
    Add(u64),
    StartCause,
    Panic,
    Exit,
    Hang,
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
enum CounterReply {
    Total(u64),
    StartCause(StartReason),
}

impl Process for Counter {
    const KIND: &'static str = "counter";
    type Args = Option<u64>;
    type Message = CounterMessage;
    type Reply = CounterReply;

    async fn start(first: Option<u64>, context: &mut Context<Self>) -> Result<Self, StartError> {
        let total = first.ok_or_else(|| StartError::new("missing initial value"))?;
        Ok(Self { total, reason: context.start_reason() })
    }

    async fn handle(&mut self, ask: CounterMessage, context: &mut Context<Self>) -> CounterReply {
        match ask {
            CounterMessage::Add(more) => self.total += more,
            CounterMessage::StartCause => return CounterReply::StartCause(self.reason),
            CounterMessage::Panic => panic!("on demand"),
            CounterMessage::Exit => context.stop(),
            CounterMessage::Hang => context.sleep(Duration::from_secs(3_600)).await,
        }
        CounterReply::Total(self.total)
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.total, |total, other| *total += other)
    }
}

fn node_builder(id: &str) -> NodeBuilder {
    Node::builder(id).kind::<Counter>().registry("tools").groups("rooms")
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

    let spec = ChildSpec::new::<Counter>(&Some(40)).named("cart/7");
    let cart = a.supervisor("default").start_child(spec.clone()).await.unwrap();
    let Some(NameEvent::Registered { found, .. }) = names.next().await else {
        panic!("expected the name to be registered")
    };
    assert_eq!((found.process, found.child), (cart.process(), Some(cart.id())));

    for (node, total) in [(&c, 41), (&b, 42), (&a, 43)] {
        wait_until("the name on every node", async || {
            node.registry("default").lookup("cart/7").is_some()
        })
        .await;
        let told =
            node.registry("default").call::<Counter>("cart/7", &CounterMessage::Add(1)).await;
        assert_eq!(told, Ok(CounterReply::Total(total)));
    }
    assert_eq!(cart.call(&CounterMessage::Add(0)).await, Ok(CounterReply::Total(43)));
    assert_eq!(
        b.call::<Counter>(&cart.process(), &CounterMessage::Add(0)).await,
        Ok(CounterReply::Total(43))
    );
    cart.send(&CounterMessage::Add(7)).await.unwrap();

    // The name stays taken until the child ends.
    let again = b.supervisor("default").start_child(spec).await;
    assert!(matches!(again, Err(StartChildError::NameTaken { .. })), "{again:?}");
    let taken = b.registry("default").register("cart/7", cart.process()).await;
    assert!(matches!(taken, Err(WriteError::NameTaken { .. })), "{taken:?}");

    // Other nodes see the same child, and can terminate it.
    let same = b.supervisor("default").child(cart.id()).unwrap().typed::<Counter>();
    wait_until("the message from a", async || {
        same.call(&CounterMessage::Add(0)).await == Ok(CounterReply::Total(50))
    })
    .await;
    assert_eq!((b.supervisor("default").count(), b.registry("default").count()), (1, 1));
    same.terminate().await.unwrap();
    for node in [&a, &b, &c] {
        wait_until("the child to be removed", async || node.supervisor("default").count() == 0)
            .await;
        let names = node.registry("default");
        wait_until("the name to be removed", async || names.lookup("cart/7").is_none()).await;
        let call = names.call::<Counter>("cart/7", &CounterMessage::StartCause);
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

    let child = supervisor.start_child(ChildSpec::new::<Counter>(&Some(1))).await.unwrap();
    let first = child.process();
    let lost = child.call(&CounterMessage::Panic).await;
    assert_eq!(lost, Err(CallFailure::Ended.at(first.clone())));
    wait_until("the child to run again", async || {
        child.call(&CounterMessage::StartCause).await
            == Ok(CounterReply::StartCause(StartReason::Restarted))
    })
    .await;
    assert_ne!(child.process(), first);
    let failed = events.next().await.unwrap().unwrap();
    assert!(
        matches!(&failed, Event::ChildFailed { reason, .. } if reason == "it panicked: on demand"),
        "{failed:?}"
    );
    let stale = a.call::<Counter>(&first, &CounterMessage::StartCause).await;
    assert_eq!(stale, Err(CallFailure::NoProcess.at(first)));

    let spec = ChildSpec::new::<Counter>(&Some(1)).restart(Restart::Transient);
    let once = supervisor.start_child(spec).await.unwrap();
    assert_eq!(once.call(&CounterMessage::Exit).await, Ok(CounterReply::Total(1)));
    wait_until("the child to end", async || supervisor.child(once.id()).is_none()).await;

    let error = supervisor.start_child(ChildSpec::new::<Counter>(&None)).await.map(|_| ());
    let reason = "missing initial value".to_owned();
    assert_eq!(error, Err(StartChildError::Failed { reason }));
    leave_all([a]).await;
}

/// B136. A process that does not stop by itself is stopped by force.
#[tokio::test]
async fn call_to_hanging_process_times_out() {
    let a = started(node_builder("a")).await;
    let spec = ChildSpec::new::<Counter>(&Some(1)).grace(Duration::from_millis(200));
    let child = a.supervisor("default").start_child(spec).await.unwrap();
    let timeout = Duration::from_millis(300);
    let begin = tokio::time::Instant::now();
    let call = child.call(&CounterMessage::Hang).timeout(timeout);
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
        let spec = ChildSpec::new::<Counter>(&Some(first)).named(format!("n/{first}"));
        children.push(supervisor.start_child(spec).await.unwrap());
    }
    let on_c = children.iter().filter(|child| child.process().node() == c.id()).count();
    assert!(0 < on_c, "no child runs on c; choose other names");

    c.leave().await.unwrap();
    assert_eq!(c.wait_stopped().await, Ok(Some(ExitReason::Left)));
    for (first, child) in (0_u64..).zip(&children) {
        wait_until("the child to run again", async || {
            child.call(&CounterMessage::Add(0)).await == Ok(CounterReply::Total(first))
        })
        .await;
        assert_ne!(child.process().node(), c.id());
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
        let spec = ChildSpec::new::<Counter>(&Some(first)).named(format!("n/{first}"));
        children.push(supervisor.start_child(spec).await.unwrap());
    }
    assert!(children.iter().any(|child| child.process().node() == c.id()));

    c.abort().await;
    for child in &children {
        wait_until("the child to run again", async || {
            child.call(&CounterMessage::Add(0)).timeout(Duration::from_secs(1)).await.is_ok()
        })
        .await;
        assert_ne!(child.process().node(), c.id());
    }
    let down = a.members().into_iter().find(|member| member.node == *c.id()).unwrap();
    assert_eq!(down.status, MemberStatus::Down);
    leave_all([a, b]).await;
}

#[tokio::test]
async fn names_of_unsupervised_process_end_with_it() {
    let [a, b, c] = three_nodes().await;
    let echo = a
        .spawn(async |mut context: Context| {
            while let Incoming::Message(letter) = context.next().await {
                let Ok(CounterMessage::Add(number)) = letter.message() else { return };
                letter.reply(&CounterReply::Total(number)).await;
            }
        })
        .await
        .unwrap();

    // Another node registers the name, with a value. Once all members have it, all can read it.
    let registry = b.registry("tools");
    let register = registry.register("echo", echo.clone()).value("v1");
    register.replicated(Replicas::All).await.unwrap();
    registry.register("echo/2", echo.clone()).await.unwrap();
    let found = c.registry("tools").lookup("echo").unwrap();
    assert_eq!((found.process, &*found.value), (echo.clone(), b"v1".as_slice()));
    assert_eq!(c.registry("default").lookup("echo"), None);
    let told = c.registry("tools").call::<Counter>("echo", &CounterMessage::Add(5)).await;
    assert_eq!(told, Ok(CounterReply::Total(5)));
    wait_until("both names", async || c.registry("tools").names_of(&echo).len() == 2).await;

    registry.unregister("echo/2", echo.clone()).await.unwrap();
    wait_until("one name", async || c.registry("tools").names_of(&echo).len() == 1).await;

    // When the process ends, its names are released.
    a.send::<Counter>(&echo, &CounterMessage::Exit).await.unwrap();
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
    let spec = ChildSpec::new::<Counter>(&Some(0)).named("cart/1");
    let cart = a.supervisor("default").start_child(spec).await.unwrap();
    for number in 0..20 {
        let name = format!("alias/{number}");
        let mut token = a.registry("default").register(&*name, &cart).await.unwrap();
        token.join(cart.causal_token());
        for node in [&b, &c] {
            node.wait_for(&token).timeout(TIMEOUT).await.unwrap();
            for name in [&*name, "cart/1"] {
                let found = node.registry("default").lookup(name).unwrap();
                assert_eq!(found.process, cart.process());
            }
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
    let idle = a.spawn(async |context: Context| context.stopped().await).await.unwrap();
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

    let spec = ChildSpec::new::<Counter>(&Some(0));
    let mut counters = Vec::new();
    for node in [&a, &b, &c] {
        let counter = node.spawn_process::<Counter>(&Some(0)).await.unwrap();
        node.groups("rooms").join("lobby", &counter).await.unwrap();
        counters.push(counter);
    }
    let child = a.supervisor("default").start_child(spec).await.unwrap();
    let shows_child = async || b.supervisor("default").child(child.id()).is_some();
    wait_until("the child on b", shows_child).await;
    b.groups("rooms").join("lobby", &child).metadata("a child").await.unwrap();
    let everywhere = async || [&a, &b, &c].iter().all(|n| n.groups("rooms").count("lobby") == 4);
    wait_until("four members", everywhere).await;
    let sent =
        c.groups("rooms").publish::<Counter>("lobby", &CounterMessage::Add(7)).await.unwrap();
    assert_eq!((sent.nodes, sent.members, sent.unreachable), (3, 4, 0));
    counters.push(child.process());
    for counter in &counters {
        let heard = async || {
            c.call::<Counter>(counter, &CounterMessage::Add(0)).await == Ok(CounterReply::Total(7))
        };
        wait_until("the published message", heard).await;
    }
    let members = c.groups("rooms").members("lobby").unwrap();
    let of_child = members.iter().find(|member| member.process == child.process()).unwrap();
    assert_eq!(&*of_child.metadata, b"a child");
    leave_all([a, b, c]).await;
}

#[tokio::test]
async fn client_can_start_and_call_children() {
    let a = started(node_builder("a").label("zone", "north")).await;
    let shell = node_builder("shell").role(Role::Client).label("of", "an operator");
    let shell = started(shell.seeds([a.local_addr()])).await;
    shell.wait_converged().timeout(TIMEOUT).await.unwrap();

    let spec = ChildSpec::new::<Counter>(&Some(40)).named("cart/7");
    let cart = shell.supervisor("default").start_child(spec).await.unwrap();
    assert_eq!(cart.process().node(), a.id());
    assert_eq!(cart.call(&CounterMessage::Add(2)).await, Ok(CounterReply::Total(42)));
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
    assert_eq!(cart.process().node(), a.id());
    let total = a.registry("default").call::<Counter>("cart/7", &CounterMessage::Add(0)).await;
    assert_eq!(total, Ok(CounterReply::Total(42)));
    leave_all([a]).await;
}

/// `ensure` returns the existing child with the name, even if the specification differs.
#[tokio::test]
async fn ensure_returns_the_existing_child() {
    let [a, b, c] = three_nodes().await;
    let spec = |total| ChildSpec::new::<Counter>(&Some(total));
    let cart = a.supervisor("default").ensure("cart/7", spec(40)).await.unwrap();
    assert_eq!(cart.was_replicated(), Some(true), "this call started the child");
    for node in [&a, &b, &c] {
        let found = node.supervisor("default").ensure("cart/7", spec(0)).await.unwrap();
        assert_eq!((found.id(), found.was_replicated()), (cart.id(), None));
        let total = found.call(&CounterMessage::Add(1)).await.unwrap();
        assert!(matches!(total, CounterReply::Total(41..=43)), "{total:?}");
    }
    // The name is free in another registry. In the same one it is taken, also for other
    // supervisors.
    let tool = spec(1).named_in("tools", "any");
    let tool = b.supervisor("default").ensure("cart/7", tool).await.unwrap();
    assert_ne!(tool.id(), cart.id());
    wait_until("the tool on c", async || c.registry("tools").lookup("cart/7").is_some()).await;
    let other = c.supervisor("other").ensure("cart/7", spec(1)).await;
    assert!(matches!(other, Err(StartChildError::NameTaken { .. })), "{other:?}");
    let error = c.supervisor("default").ensure("", spec(1)).await.unwrap_err();
    assert!(matches!(error, StartChildError::Request(RequestError::BadName(_))), "{error}");
    for node in [a, b, c] {
        node.abort().await;
    }
}
