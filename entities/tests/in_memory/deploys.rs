//! A release that adds a method, its rollback, and the start and the stop of a whole cluster.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ordu::internal::inspect::{KindStats, Problem};
use ordu::store::Fault;
use ordu::{Job, JobResult, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::harness::{Rig, codes, pass, problems, started};

#[derive(Default, Serialize, Deserialize)]
struct OldShelf {
    items: Vec<u32>,
}

#[ordu::entity(kind = "shelf")]
impl OldShelf {
    fn put(&mut self, item: u32) {
        self.items.push(item);
    }

    fn items(&self) -> Vec<u32> {
        self.items.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    items: Vec<u32>,
}

#[ordu::entity(kind = "shelf")]
impl Shelf {
    fn put(&mut self, item: u32) {
        self.items.push(item);
    }

    fn put_twice(&mut self, item: u32) {
        self.items.extend([item; 2]);
    }

    fn forward(&mut self, count: u32, cx: &mut Turn<Self>) {
        (0..count).for_each(|item| cx.send(cx.entity::<Self>("next").put(item)));
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Coupon;

#[ordu::entity(kind = "coupon")]
impl Coupon {
    fn redeem(&mut self) {}
}

/// The node `a` starts the cluster, and rejoins it through `b`.
fn node(rig: &Rig, name: &str) -> NodeBuilder {
    rig.store_node(name).seeds([if name == "a" { "b" } else { "a" }]).may_create_cluster(true)
}

async fn old(rig: &Rig, name: &str) -> Node {
    started(node(rig, name).entity::<OldShelf>(())).await
}

async fn new(rig: &Rig, name: &str) -> Node {
    started(node(rig, name).entity::<Shelf>(()).entity::<Coupon>(())).await
}

async fn shelf_stats(node: &Node) -> KindStats {
    node.admin().survey().await[node.id()].as_ref().unwrap().kinds["shelf"].clone()
}

#[tokio::test(start_paused = true)]
async fn method_is_deployed_once_no_running_node_lacks_it() {
    let rig = Rig::new();
    let a = old(&rig, "a").await;
    assert!(!a.entity::<Coupon>("1").redeem().is_deployed(), "no node has the kind");
    let b = new(&rig, "b").await;
    let _without_entities = started(rig.node("c").seeds(["a"])).await;
    let shelf = b.entity::<Shelf>("1");
    assert!(shelf.put(1).is_deployed() && b.entity::<Coupon>("1").redeem().is_deployed());
    assert!(!shelf.put_twice(1).is_deployed());

    a.abort().await;
    pass(5).await;
    assert!(shelf.put_twice(1).is_deployed());
    let _rolled_back = old(&rig, "a").await;
    assert!(!shelf.put_twice(1).is_deployed());
}

#[tokio::test(start_paused = true)]
async fn rollback_names_the_unknown_method_with_its_backlog_and_loses_no_call() {
    let rig = Rig::new();
    let a = old(&rig, "a").await;
    new(&rig, "b").await.leave().await.unwrap();
    a.entity::<Shelf>("1").put_twice(0).send().await.unwrap();
    for item in 1..=140 {
        a.entity::<Shelf>("1").put(item).send().await.unwrap();
    }
    pass(11).await;
    let [stuck @ Problem::CallsStuck { count: 1, backlog: 140, .. }] = &problems(&a).await[..]
    else {
        panic!("{:?}", problems(&a).await);
    };
    let text = stuck.to_string();
    assert!(text.contains("140 waiting") && text.contains(r#"no method "put_twice""#), "{text}");
    assert_eq!(shelf_stats(&a).await.waiting, 141);

    let b = new(&rig, "b").await;
    a.leave().await.unwrap();
    pass(65).await;
    assert_eq!(codes(&b).await, [""; 0]);
    let a = old(&rig, "a").await;
    b.leave().await.unwrap();
    let expected = Vec::from_iter([0].into_iter().chain(0..=140));
    assert_eq!(a.entity::<OldShelf>("1").items().await, Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn traffic_counts_messages() {
    let node = new(&Rig::new(), "a").await;
    node.entity::<Shelf>("1").forward(500).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let stats = shelf_stats(&node).await;
    assert_eq!((stats.stored_calls_per_second / stats.calls_per_second).round(), 500.0);
}

#[derive(Default, Serialize, Deserialize)]
struct Export {
    is_done: bool,
}

#[ordu::entity(kind = "export")]
impl Export {
    fn begin(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("export", cx.handle().run(), None);
    }

    #[ordu(job)]
    async fn run(job: &Job<Self>) -> JobResult<()> {
        assert_eq!(job.attempt(), 1);
        pass(3).await;
        Ok(job.handle().finish().every_attempt().await?)
    }

    fn finish(&mut self) {
        self.is_done = true;
    }

    fn is_done(&self) -> bool {
        self.is_done
    }
}

async fn exporters(rig: &Rig, exports: u32) -> Vec<Node> {
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(started(node(rig, name).entity::<Export>(())).await);
    }
    pass(15).await;
    for key in 0..exports {
        nodes[0].entity::<Export>(key.to_string()).begin().await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    nodes
}

/// With one job, two of the nodes have nothing to wait for.
#[tokio::test(start_paused = true)]
async fn nodes_that_stop_at_once_finish_their_jobs() {
    for exports in [1, 20] {
        let rig = Rig::with_shards(6);
        let nodes = exporters(&rig, exports).await;
        let began = Instant::now();
        try_join_all(nodes.iter().map(|node| node.leave().into_future())).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());

        let node = started(rig.store_node("a").entity::<Export>(())).await;
        for key in 0..exports {
            assert_eq!(node.entity::<Export>(key.to_string()).is_done().await, Ok(true));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leave_does_not_wait_for_work_that_cannot_commit() {
    let rig = Rig::with_shards(6);
    let nodes = exporters(&rig, 20).await;
    rig.set_fault(Fault::Refuse);
    let call = |key: u32| nodes[0].entity::<Export>(key.to_string()).finish().into_future();
    let calls = tokio::spawn(join_all((0..20).map(call)));
    pass(1).await;
    let began = Instant::now();
    drop(nodes[0].leave().await);
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    assert!(calls.await.unwrap().iter().all(Result::is_err));
}

#[tokio::test(start_paused = true)]
async fn node_waits_unready_for_a_store_that_is_away() {
    let rig = Rig::new();
    rig.set_fault(Fault::Refuse);
    let node = rig.store_node("a").entity::<Shelf>(()).start().await.unwrap();
    pass(300).await;
    assert_eq!((node.is_in_service(), codes(&node).await), (false, vec!["store-unavailable"]));
    rig.set_fault(None);
    node.wait_ready().timeout(Duration::from_secs(5)).await.unwrap();
    assert_eq!(node.entity::<Shelf>("1").put(1).await, Ok(()));
}
