//! Members that disappear without a leave, and clients that return after a long time.

use std::time::Duration;

use ordu::config::{Quorum, Role};
use ordu::inspect::MemberStatus;
use ordu::test::Network;
use ordu::{Node, NodeBuilder, Replicas, SupervisorConfig};

use crate::harness::{Counter, codes, idle, pass};

const WORKERS: [&str; 3] = ["a", "b", "c"];
const MINUTE: u64 = 60;

fn worker(node: NodeBuilder) -> NodeBuilder {
    node.child::<Counter>(())
}

async fn join(builder: NodeBuilder) -> Node {
    let node = builder.seeds(["a", "b", "c", "d"]).start().await.unwrap();
    node.wait_ready().await.unwrap();
    node
}

fn status_of(member: &str, node: &Node) -> Option<MemberStatus> {
    node.members().into_iter().find(|view| view.node.as_str() == member).map(|view| view.status)
}

async fn own_entries(node: &Node) -> usize {
    node.fresh_stats().await.machine.own_journal_entries
}

#[tokio::test(start_paused = true)]
async fn killed_client_is_forgotten_and_ended_children_are_cleaned_up() {
    let network = Network::new();
    let [a, _b, _c] = network.cluster(WORKERS, worker).await;
    join(network.node("tool").role(Role::Client)).await.abort().await;
    let empty = own_entries(&a).await;
    for _ in 0..50 {
        a.supervisor().start::<Counter>(()).await.unwrap().as_handle().terminate().await.unwrap();
    }
    pass(4 * MINUTE).await;
    assert_eq!(codes(&a).await, ["members-down"]);

    pass(2 * MINUTE).await;
    assert_eq!((status_of("tool", &a), codes(&a).await), (None, vec![]));
    assert_eq!(own_entries(&a).await, empty + 1, "one page of ranges remains of the children");
}

/// The clients return to members that have never known them, so none of these can refuse them.
/// Meanwhile they must not restore each other's copies.
#[tokio::test(start_paused = true)]
async fn returning_client_brings_no_ended_child_back() {
    for replaces_members in [false, true] {
        let network = Network::new();
        let mut nodes = network.cluster(WORKERS, worker).await;
        let client = join(network.node("tool").role(Role::Client)).await;
        let second = join(network.node("second").role(Role::Client)).await;
        nodes[0].supervisor().ensure::<Counter>("of a worker", ()).await.unwrap();
        for name in ["of the client", "stays"] {
            client.supervisor().ensure::<Counter>(name, ()).await.unwrap();
        }
        client.wait_converged().await.unwrap();

        network.partition(&[&client, &second], &nodes.each_ref());
        for name in ["of a worker", "of the client"] {
            nodes[0].supervisor().get::<Counter>(name).as_handle().terminate().await.unwrap();
        }
        pass(7 * MINUTE).await;
        for node in nodes.iter_mut().filter(|_| replaces_members) {
            node.leave().await.unwrap();
            *node = join(worker(network.node(node.id().as_str()))).await;
        }
        network.heal();
        client.wait_ready().await.unwrap();
        pass(MINUTE).await;

        for node in [&client, &second, &nodes[0]] {
            let names = node.supervisor().children().into_iter().filter_map(|child| child.name);
            assert_eq!(Vec::from_iter(names.map(|name| name.to_string())), ["stays"]);
            assert_eq!((node.members().len(), codes(node).await), (5, vec![]));
        }
        assert_eq!(client.supervisor().get::<Counter>("stays").add(1).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn open_requests_of_a_client_fail_when_it_starts_over() {
    let network = Network::new();
    let [a, b, c] = network.cluster(WORKERS, worker).await;
    let client = join(network.node("tool").role(Role::Client)).await;
    client.supervisor().ensure::<Counter>("cart", ()).await.unwrap();
    network.partition(&[&client], &[&a, &b, &c]);
    a.supervisor().get::<Counter>("cart").as_handle().terminate().await.unwrap();
    pass(MINUTE).await;

    let timeout = Duration::from_secs(3 * MINUTE);
    let write =
        client.registry().put_meta("schema", "2").replicated(Replicas::All).timeout(timeout);
    let ensure = client.supervisor().ensure::<Counter>("cart", ()).timeout(timeout);
    let (written, ensured) = tokio::join!(write.into_future(), ensure.into_future());
    assert!(written.is_err() && ensured.is_err(), "{written:?}, {ensured:?}");
    network.heal();
    client.wait_ready().await.unwrap();
    client.wait_converged().await.unwrap();
    assert_eq!(a.supervisor().count(), 0);
}

/// The client may yet drop these writes, so it must not report them as done. Its names end with its
/// processes anyway, and a worker keeps its writes.
#[tokio::test(start_paused = true)]
async fn lasting_write_of_a_client_needs_another_member() {
    let network = Network::new();
    let [a, b, c] = network.cluster(WORKERS, worker).await;
    let client = join(network.node("tool").role(Role::Client)).await;
    client.registry().put_meta("schema", "1").await.unwrap();
    network.partition(&[&client], &[&a, &b, &c]);
    network.partition(&[&a], &[&b, &c]);
    pass(MINUTE).await;

    for replicas in [Replicas::One, Replicas::Up] {
        assert!(client.registry().put_meta("schema", "2").replicated(replicas).await.is_err());
        a.registry().put_meta("schema", "3").replicated(replicas).await.unwrap();
    }
    client.registry().register("session", &idle(&client).await).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_keeps_its_processes_through_a_brief_absence_and_that_of_a_worker() {
    let network = Network::new();
    let [a, b, c] = network.cluster(WORKERS, worker).await;
    let client = join(network.node("tool").role(Role::Client)).await;
    let process = idle(&client).await;
    client.registry().register("session", &process).await.unwrap();
    for (alone, others, minutes) in [(&client, [&a, &b, &c], 2), (&a, [&client, &b, &c], 7)] {
        network.partition(&[alone], &others);
        pass(minutes * MINUTE).await;
        network.heal();
        pass(MINUTE).await;
        assert_eq!(a.registry().lookup("session").unwrap().process, process);
    }
}

#[tokio::test(start_paused = true)]
async fn alert_about_a_worker_lasts_only_if_something_depends_on_it() {
    type Configure = fn(NodeBuilder) -> NodeBuilder;
    let cases: [(Configure, bool); 5] = [
        (|node| node, false),
        (|node| node.voters(["a"]), false),
        (|node| node.voters(WORKERS), true),
        (|node| node.members(WORKERS), true),
        (|node| node.supervisor(SupervisorConfig::with_quorum("carts", Quorum::Uniform)), true),
    ];
    for (configure, lasts) in cases {
        let [a, _b, c] = Network::new().cluster(WORKERS, configure).await;
        c.abort().await;
        pass(MINUTE).await;
        assert_eq!(codes(&a).await, ["members-down"]);
        pass(5 * MINUTE).await;
        assert_eq!(codes(&a).await == ["members-down"], lasts);
        assert_eq!(status_of("c", &a), Some(MemberStatus::Down), "it is still remembered");
    }
}
