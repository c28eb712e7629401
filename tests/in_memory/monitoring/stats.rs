//! The numbers and the spans of a node.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Recorder, SharedString, Unit};
use ordu::internal::inspect::Problem;
use ordu::placement::{Candidate, Choice, Placement, PlacementStrategy};
use ordu::{Node, NodeBuilder, SupervisorConfig};
use ordu_tests::harness::telemetry::{check, value};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Metadata, Subscriber};

use crate::harness::{Puppet, Rig, pass, problems, started};

#[tokio::test(start_paused = true)]
async fn guide_lists_all_metrics() {
    const OF_ENTITIES: [&str; 4] = ["ordu_shard", "ordu_entit", "ordu_jobs", "ordu_commit"];
    let metrics = started(Rig::new().node("a")).await.stats().metrics();
    for (page, guide, has_entities) in [
        ("monitoring.md", include_str!("../../../docs/src/monitoring.md"), false),
        ("operations.md", include_str!("../../../entities/docs/src/operations.md"), true),
    ] {
        let mut table = "| name | type | labels | meaning |\n|---|---|---|---|\n".to_owned();
        for metric in &metrics {
            let name = metric.name;
            if OF_ENTITIES.iter().any(|prefix| name.starts_with(prefix)) != has_entities {
                continue;
            }
            let kind = metric.kind.as_str();
            let labels = metric.labels.join(", ");
            writeln!(table, "| `{name}` | {kind} | {labels} | {} |", metric.help).unwrap();
        }
        assert!(guide.contains(&format!("\n{table}\n")), "put this into {page}:\n{table}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_and_frames_are_counted() {
    let [a, b] = Rig::new().pair(|node| node).await;
    let puppet = b.spawn::<Puppet>((), ()).await.unwrap().as_handle().process_id().unwrap();
    a.handle::<Puppet>(&puppet).sleep(2).await.unwrap();
    let before = value(&a, "peer_bytes_total b sent").await;
    a.handle::<Puppet>(&puppet).show("x".repeat(50_000)).await.unwrap();
    a.handle::<Puppet>(&puppet).sleep(9).await.unwrap_err();
    a.registry().get::<Puppet>("none").fail().await.unwrap_err();
    check(&a, &[("calls_total", 4), ("call_errors_total ended", 0)]).await;
    check(&a, &[("call_errors_total timed_out", 1), ("call_errors_total not_found", 1)]).await;
    check(&a, &[("call_duration_seconds_bucket 1", 0), ("call_duration_seconds_bucket 2.5", 1)])
        .await;
    check(&a, &[("call_duration_seconds_bucket +Inf", 1), ("call_duration_seconds_count", 1)])
        .await;

    let sent = value(&a, "peer_bytes_total b sent").await - before;
    assert!((50_100.0..60_000.0).contains(&sent), "the message and some heartbeats: {sent}");
    assert!(50_100.0 < value(&b, "peer_bytes_total a received").await);
    assert!(10.0 < value(&b, "peer_frames_total a received").await);
    assert!(a.stats().peers.keys().eq([b.id()]));
}

#[tokio::test(start_paused = true)]
async fn generation_of_a_child_is_counted() {
    let rig = Rig::new();
    let [a, b] = rig.pair(|node| node).await;
    a.admin().cordon(a.id()).await.unwrap();
    pass(1).await;
    let start = a.supervisor().ensure::<Puppet>("p", ());
    let child = start.pinned().await.unwrap();
    child.fail().await.unwrap();
    pass(2).await;
    a.registry().register("alias", &child).await.unwrap();
    pass(1).await;
    check(&b, &[("starts_total first", 1), ("failures_total", 1), ("starts_total restart", 1)])
        .await;
    check(&a, &[("ready", 1), ("members alive", 2), ("children puppet running", 1), ("names", 1)])
        .await;
    check(&a, &[("journals", 2), ("starts_total first", 0)]).await;
    assert_eq!(value(&a, "journal_entries others").await, value(&b, "journal_entries self").await);

    // Both sides of a split run the child. The older process wins.
    a.admin().uncordon(a.id()).await.unwrap();
    pass(1).await;
    rig.hub().cut(a.id(), b.id());
    pass(30).await;
    check(&a, &[("members down", 1), ("starts_total failover", 1), ("processes puppet", 1)]).await;
    rig.hub().heal();
    pass(10).await;
    check(&a, &[("conflicts_total", 1), ("merges_total", 1)]).await;

    b.leave().await.unwrap();
    check(&a, &[("starts_total move", 1)]).await;
    check(&b, &[("ready", 0), ("journals", 0)]).await;
    assert!(0.0 < value(&b, "moved_state_bytes_total").await);
}

#[tokio::test(start_paused = true)]
async fn leases_are_counted() {
    let rig = Rig::new();
    let configure =
        |node: NodeBuilder| node.voters(["a", "b"]).supervisor(SupervisorConfig::exclusive("pay"));
    let [a, b] = rig.pair(configure).await;
    pass(10).await;
    let child = a.supervisor_named("pay").unwrap().start::<Puppet>(()).await.unwrap();
    let holder = if child.as_handle().process_id().unwrap().node() == a.id() { &a } else { &b };
    check(holder, &[("leases held", 1), ("expired_leases_total", 0)]).await;
    rig.hub().cut(a.id(), b.id());
    pass(10).await;
    check(holder, &[("leases held", 0), ("expired_leases_total", 1)]).await;
    check(holder, &[("children puppet waiting", 1)]).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_leaves_the_state_machine_to_the_driver_task() {
    let node = started(Rig::new().node("a")).await;
    assert_eq!([node.stats().machine.journals, node.stats().machine.journals], [0, 0]);
    pass(1).await;
    assert_eq!(node.stats().machine.journals, 1);
}

#[tokio::test(start_paused = true)]
async fn slow_queue_appears_with_kind_and_key() {
    let node = started(Rig::new().node("a").child::<Puppet>(()).mailbox_capacity(3)).await;
    let puppet = node.supervisor().ensure::<Puppet>("p", ()).await.unwrap();
    for _ in 0..4 {
        puppet.sleep(5).send_at_most_once().await.unwrap();
    }
    puppet.sleep(0).await.unwrap_err();
    assert_eq!(node.stats().longest_queues[0].length, 3);
    assert_eq!(problems(&node).await, []);

    pass(2).await;
    check(&node, &[("slow_queue_messages puppet p", 3), ("mailbox_messages puppet", 3)]).await;
    check(&node, &[("overloaded_calls_total", 1)]).await;
    let text = problems(&node).await[0].to_string();
    assert!(text.contains("3 for p of kind \"puppet\", the oldest for 2 s"), "{text}");

    pass(20).await;
    assert_eq!(problems(&node).await, []);
}

/// A strategy that blocks the state machine while the gate is locked.
struct Blocking {
    gate: Arc<tokio::sync::Mutex<()>>,
    entered: Arc<Notify>,
}

impl PlacementStrategy for Blocking {
    fn name(&self) -> &str {
        "blocking"
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        self.entered.notify_one();
        while self.gate.try_lock().is_err() {
            std::thread::sleep(Duration::from_millis(1));
        }
        choice.candidates.first()
    }
}

#[tokio::test]
async fn blocked_state_machine_is_reported_and_measured() {
    let gate = Arc::<tokio::sync::Mutex<()>>::default();
    let entered = Arc::new(Notify::new());
    let strategy = Blocking { gate: Arc::clone(&gate), entered: Arc::clone(&entered) };
    let node = started(Node::builder("a").child::<Puppet>(()).placement_strategy(strategy)).await;
    let closed = gate.lock().await;
    let start = node.supervisor().start::<Puppet>(());
    let start = start.placement(Placement::User("blocking".into()));
    let runtime = Handle::current();
    let start = tokio::task::spawn_blocking(move || runtime.block_on(start.into_future()));
    entered.notified().await;

    assert!(node.stats().is_ready, "the snapshot does not wait");
    assert!(node.fresh_stats().timeout(Duration::from_millis(1)).await.is_ready);
    let health = node.health().timeout(Duration::from_millis(50)).await;
    assert_eq!((health.is_alive, health.problems), (false, vec![Problem::Unresponsive]));
    drop(closed);
    start.await.unwrap().unwrap();
    assert!(node.health().await.is_alive);
    assert!(0.05 <= value(&node, "longest_input_seconds").await);
}

/// Keeps the counters and gauges of the facade, by their names and the values of their labels.
#[derive(Default)]
struct Cells(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Cells {
    fn cell(&self, key: &Key) -> Arc<AtomicU64> {
        let words: Vec<&str> = key.labels().map(|label| label.value()).collect();
        let series = format!("{} {}", key.name(), words.join(" "));
        Arc::clone(self.0.lock().unwrap().entry(series).or_default())
    }

    fn get(&self, series: &str) -> u64 {
        self.0.lock().unwrap()[series].load(Ordering::Relaxed)
    }
}

/// With its recommended naming, the exporter for Prometheus appends a unit that a name lacks.
fn assert_has_unit(name: &KeyName, unit: Option<Unit>) {
    let stem = name.as_str().trim_end_matches("_total").trim_end_matches("_sum");
    let unit = unit.filter(|unit| *unit != Unit::Count);
    assert!(unit.is_none_or(|unit| stem.ends_with(unit.as_str())), "{name:?} lacks {unit:?}");
}

impl Recorder for Cells {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, _: SharedString) {
        assert!(name.as_str().ends_with("_total"), "an exporter would rename {name:?}");
        assert_has_unit(&name, unit);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, _: SharedString) {
        assert_has_unit(&name, unit);
    }

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &metrics::Metadata<'_>) -> Counter {
        Counter::from_arc(self.cell(key))
    }

    fn register_gauge(&self, key: &Key, _: &metrics::Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.cell(key))
    }

    fn register_histogram(&self, _: &Key, _: &metrics::Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test(start_paused = true)]
async fn facade_follows_the_node() {
    let cells = Cells::default();
    let _recorder = metrics::set_default_local_recorder(&cells);
    let gauge = |series| f64::from_bits(cells.get(series));
    let node = started(Rig::new().node("a").child::<Puppet>(())).await;
    node.record_metrics(Duration::from_secs(1));
    let child = node.supervisor().start::<Puppet>(()).await.unwrap();
    pass(3).await;
    assert_eq!(gauge("ordu_children a puppet running"), 1.0);
    assert_eq!(cells.get("ordu_starts_total a first"), 1);
    let calls = gauge("ordu_call_duration_seconds_count a");
    assert_eq!(gauge("ordu_call_duration_seconds_bucket a +Inf"), calls);

    child.as_handle().terminate().await.unwrap();
    pass(2).await;
    assert_eq!((gauge("ordu_children a puppet running"), gauge("ordu_ready a")), (0.0, 1.0));
    node.abort().await;
    pass(2).await;
    assert_eq!(gauge("ordu_ready a"), 0.0);

    // A counter continues if its source starts again at zero.
    let node = started(Rig::new().node("a").child::<Puppet>(())).await;
    node.record_metrics(Duration::from_secs(1));
    node.supervisor().start::<Puppet>(()).await.unwrap();
    pass(3).await;
    assert_eq!(cells.get("ordu_starts_total a first"), 2);
}

/// Keeps one line for each span, which ends with `closed` once the span is closed.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<String>>>);

impl Subscriber for Spans {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut line = span.metadata().name().to_owned();
        span.record(&mut |field: &Field, value: &dyn Debug| {
            if !["process", "child"].contains(&field.name()) {
                write!(line, " {value:?}").unwrap();
            }
        });
        let mut lines = self.0.lock().unwrap();
        lines.push(line.replace('"', ""));
        Id::from_u64(lines.len() as u64)
    }

    fn try_close(&self, id: Id) -> bool {
        self.0.lock().unwrap()[id.into_u64() as usize - 1].push_str(" closed");
        true
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test(start_paused = true)]
async fn requests_starts_and_moves_have_spans() {
    // With a single subscriber, a test on another thread could disable a span for all threads.
    let _second = Dispatch::new(Spans::default());
    let spans = Spans::default();
    let _subscriber = tracing::subscriber::set_default(spans.clone());
    let rig = Rig::new();
    let a = started(rig.node("a").child::<Puppet>(())).await;
    a.supervisor().start::<Puppet>(()).pinned().await.unwrap();
    started(rig.node("b").child::<Puppet>(()).seeds(["a"])).await;
    pass(1).await;
    a.admin().drain(a.id()).await.unwrap();
    pass(1).await;
    let expected = [
        "request a start_child closed",
        "start a puppet Fresh closed",
        "request a set_cordon closed",
        "move a puppet Moving closed",
        "start b puppet Moved closed",
    ];
    let lines = spans.0.lock().unwrap().clone();
    for line in expected {
        assert!(lines.contains(&line.to_owned()), "{lines:?} lacks {line}");
    }
}
