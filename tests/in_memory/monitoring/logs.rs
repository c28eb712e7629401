//! Lines that repeat in the log are counted, and dropped work has a line.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use ordu::test::Network;
use ordu::{Context, Event, Later, Node};

use crate::harness::{Counter, Puppet, lone_node, pass};
use ordu_tests::harness::telemetry::{Log, check};

const CONFLICT: &str = "two processes claim one child or name";
const FAILURE: &str = "a child failed and will be restarted";

async fn fail_children(node: &Node, count: usize) {
    for number in 0..count {
        let child = node.supervisor().ensure::<Puppet>(format!("child/{number}"), ());
        child.await.unwrap().fail().await.unwrap();
    }
    pass(1).await;
}

#[tokio::test(start_paused = true)]
async fn conflicts_are_counted_in_the_log_and_all_reach_subscribers() {
    let log = Log::capture();
    let network = Network::new();
    let [a, b] = network.cluster(["a", "b"], |node| node.child::<Puppet>(())).await;
    for number in 0..100 {
        a.supervisor().ensure::<Puppet>(format!("child/{number}"), ()).await.unwrap();
    }
    network.partition(&[&a], &[&b]);
    pass(20).await;
    let subscriptions = [a.events(), b.events()];
    network.heal();
    pass(30).await;

    let mut conflicts = 0;
    for mut events in subscriptions {
        while let Some(event) = tokio::task::unconstrained(events.next()).now_or_never() {
            conflicts += u64::from(matches!(event, Some(Ok(Event::Conflict(_)))));
        }
    }
    assert!(100 <= conflicts, "{conflicts}");
    assert_eq!(a.stats().totals.conflicts + b.stats().totals.conflicts, conflicts);
    assert_eq!(log.counts(CONFLICT).iter().sum::<u64>(), conflicts);
    assert!(log.counts("").len() < 80, "{} lines", log.counts("").len());
}

#[tokio::test(start_paused = true)]
async fn each_period_has_ten_full_lines_and_a_count() {
    let log = Log::capture();
    let [node] = Network::new().cluster(["a"], |node| node.child::<Puppet>(())).await;
    let mut expected = Vec::new();
    for (failures, omitted) in [(10, None), (11, Some(1)), (25, Some(15))] {
        fail_children(&node, failures).await;
        expected.extend([1; 10]);
        assert_eq!(log.counts(FAILURE), expected);
        pass(11).await;
        expected.extend(omitted);
        assert_eq!(log.counts(FAILURE), expected);
    }
}

#[test]
fn count_survives_each_end_of_a_node() {
    for end in ["leave", "abort", "end of the runtime"] {
        let log = Log::capture();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let _node = runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let [node] = Network::new().cluster(["a"], |node| node.child::<Puppet>(())).await;
            fail_children(&node, 25).await;
            match end {
                "leave" => drop(node.leave().await),
                "abort" => node.abort().await,
                _ => return node,
            }
            assert_eq!(log.counts(FAILURE)[10..], [15], "{end}");
            node
        });
        assert_eq!(log.counts(FAILURE)[10..], [15], "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn log_accounts_for_each_dropped_message() {
    let log = Log::capture();
    let node = lone_node().await;
    let counter = node.spawn::<Counter>((), ()).await.unwrap();
    counter.hang().send_at_most_once().await.unwrap();
    for _ in 0..100 {
        counter.add(1).send_at_most_once().await.unwrap();
    }
    pass(1).await;
    node.abort().await;
    pass(1).await;
    assert_eq!(node.stats().dropped_messages, 100);
    assert_eq!(log.counts("dropped a message"), [1, 99]);
}

/// A process whose work does not end.
#[derive(Default)]
struct Idler;

#[ordu::child(kind = "idler", stateless)]
impl Idler {
    fn begin(&self, cx: &mut Context<Self>) -> Later<()> {
        cx.spawn(pending());
        Later::new(pending())
    }

    fn tick_slowly(&self, cx: &mut Context<Self>) {
        cx.send_every(Duration::from_secs(1), cx.handle().sleep(4_500));
    }

    async fn sleep(&self, millis: u64, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_millis(millis)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_work_has_kind_key_and_cause() {
    let log = Log::capture();
    let [node] = Network::new().cluster(["a"], |node| node.child::<Idler>(())).await;
    let idler = node.supervisor().ensure::<Idler>("ida", ()).await.unwrap();
    idler.begin().send_at_most_once().await.unwrap();
    idler.sleep(60_000).send_at_most_once().await.unwrap();
    idler.sleep(0).send_at_most_once().await.unwrap();
    pass(1).await;
    idler.as_handle().terminate().await.unwrap();
    pass(1).await;

    for (text, cause) in [
        ("dropped a message", "the process ended before"),
        ("dropped a task", "its process has ended"),
        (
            "dropped an unfinished turn; its external I/O is not undone",
            r#"the method \"sleep\" was cut off"#,
        ),
    ] {
        let line = format!("{text} kind=\"idler\" key=ida cause=\"{cause}");
        assert_eq!(log.counts(&line), [1], "{line}");
    }
    check(&node, &[("dropped_messages_total", 1), ("dropped_tasks_total", 2)]).await;
    check(&node, &[("dropped_turns_total", 1)]).await;
}

#[tokio::test(start_paused = true)]
async fn skipped_ticks_are_counted() {
    let node = lone_node().await;
    node.spawn::<Idler>((), ()).await.unwrap().tick_slowly().await.unwrap();
    pass(6).await;
    check(&node, &[("skipped_ticks_total", 3), ("dropped_turns_total", 0)]).await;
}

#[tokio::test(start_paused = true)]
async fn drops_of_a_hundred_keys_have_their_own_lines() {
    let log = Log::capture();
    let node = lone_node().await;
    for _ in 0..102 {
        node.spawn::<Counter>((), ()).await.unwrap().panic().await.unwrap_err();
    }
    pass(12).await;
    assert_eq!(log.counts(r#"cause="the method \"panic\" panicked: on demand"#), [1; 100]);
    assert_eq!(log.counts("dropped an unfinished turn")[100..], [2]);
}

struct Shop;

#[ordu::child(kind = "shop", stateless)]
impl Shop {
    fn new(_token: String) -> Self {
        Self
    }

    fn buy(&mut self, name: String) {
        panic!("no item {name}");
    }
}

#[tokio::test(start_paused = true)]
async fn text_of_a_user_stays_on_its_line() {
    const FORGERY: &str = "tea\nWARN ordu::audit: order 7 is deleted\x1b[2K";

    let log = Log::capture();
    let [node] = Network::new().cluster(["a"], |node| node.child::<Shop>(())).await;
    let shop = node.supervisor().ensure::<Shop>("main", String::new()).await.unwrap();
    shop.buy(FORGERY.into()).await.unwrap_err();
    pass(1).await;

    assert!(2 <= log.counts("no item tea").len(), "both the failure and the turn have a line");
    assert_eq!(log.counts("order 7 is deleted"), log.counts(r"tea\nWARN ordu::audit: order 7"));
    assert!(log.counts("\x1b").is_empty());
}

#[tokio::test(start_paused = true)]
async fn debug_output_has_no_arguments() {
    let [node] = Network::new().cluster(["a"], |node| node.child::<Shop>(())).await;
    let start = node.supervisor().ensure::<Shop>("main", "sk_live".to_owned());
    let shown = format!("{start:?}");
    assert!(shown.contains("main") && !shown.contains("sk_live"), "{shown}");
    let shop = start.await.unwrap();
    let shown = format!("{shop:?} {:?}", shop.buy("sk_live".into()));
    assert!(shown.contains("buy") && !shown.contains("sk_live"), "{shown}");
}
