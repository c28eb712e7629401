//! What operators see of entities, and what they repair.

use std::future::pending;

use ordu::admin::{EntityAdmin, EntityAdminError};
use ordu::internal::admin::{BacklogQueue, EntityImport, EntryKey, EntrySelection};
use ordu::internal::inspect::KindStats;
use ordu::store::Fault;
use ordu::{Blob, Log, Node, Turn};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::{Rig, codes, pass, started};
use crate::stored_calls::{HOUR, SECOND, usual_rig};

#[derive(Default, Serialize, Deserialize)]
struct Meter {
    text: String,
    total: u64,
    divisor: u64,
    readings: Log<String>,
}

#[ordu::entity(kind = "meter")]
impl Meter {
    fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.total
    }

    fn fill(&mut self, text_bytes: usize, readings: usize) {
        self.text = "x".repeat(text_bytes);
        self.readings.extend((0..readings).map(|number| format!("{number:999}")));
    }

    fn divide(&mut self) {
        self.total /= self.divisor;
    }

    fn divide_soon(&self, cx: &mut Turn<Self>) {
        cx.set_timer("divide", SECOND, cx.handle().divide());
    }

    async fn add_slowly(&mut self, cx: &mut Turn<Self>) {
        cx.sleep(SECOND).await;
        self.total += 1;
    }

    async fn hang(&self) {
        pending().await
    }
}

/// A release that reads no meter, and knows only one of its fields.
#[derive(Default, Serialize, Deserialize)]
struct NewMeter {
    total: u64,
    unit: String,
}

#[ordu::entity(kind = "meter")]
impl NewMeter {
    fn show(&self) -> String {
        format!("{} {}", self.total, self.unit)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Gauge(u64);

#[ordu::entity(kind = "gauge")]
impl Gauge {
    fn raise(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

async fn lone_node() -> (Rig, Node, EntityAdmin) {
    let rig = usual_rig();
    let node = started(rig.store_node("a").entity::<Meter>(())).await;
    meter(&node, "1").add(12).await.unwrap();
    let admin = node.admin().entities("meter");
    (rig, node, admin)
}

fn meter(node: &Node, key: &str) -> MeterHandle {
    node.entity::<Meter>(key)
}

/// Returns the tag of meter 1, and its state with another `field`.
async fn edited(admin: &EntityAdmin, field: &str, value: Value) -> (u64, Vec<u8>) {
    let state = admin.read("1").await.unwrap().state.unwrap();
    let mut fields: Value = rmp_serde::from_slice(state.value()).unwrap();
    fields[field] = value;
    (state.tag(), rmp_serde::to_vec(&fields).unwrap())
}

/// Begins the meter `key` as a copy of meter 1, with its first `readings`.
async fn begin_copy(admin: &EntityAdmin, key: &str, readings: usize) -> EntityImport {
    let state = admin.read("1").await.unwrap().state.unwrap();
    let mut import = admin.import(key, None, state.value().clone(), Vec::new()).unwrap();
    for (key, value) in entries(admin, "1").await.into_iter().take(readings) {
        import = import.add("/readings", EntryKey::Raw(key), value).await.unwrap();
    }
    import
}

async fn entries(admin: &EntityAdmin, key: &str) -> Vec<(Blob, Blob)> {
    let entity = admin.read(key).await.unwrap();
    let state = entity.state.unwrap();
    let log = state.collections().remove(0);
    let mut all = Vec::<(Blob, Blob)>::new();
    loop {
        let which =
            all.last().map_or(EntrySelection::First, |(key, _)| EntrySelection::After(key.clone()));
        let page = admin.entries(&entity.key, &state, &log, which, 1_000).await.unwrap();
        if page.is_empty() {
            return all;
        }
        all.extend(page.into_iter().map(|entry| (entry.raw_key, entry.value)));
    }
}

#[tokio::test(start_paused = true)]
async fn stuck_entity_shows_its_state_its_turn_and_its_inbox() {
    let (_rig, node, admin) = lone_node().await;
    tokio::spawn(meter(&node, "1").hang().timeout(HOUR).into_future());
    pass(10).await;
    meter(&node, "1").add(5).send().await.unwrap();
    let entity = admin.read("1").await.unwrap();
    assert!(entity.state.is_some() && entity.calls[0].call.method == "add", "{entity:?}");
    let (runs, time) = admin.locate("1").await.unwrap().presence.turn.unwrap();
    assert_eq!((&*runs, time.as_secs()), ("the method \"hang\"", 10));
    assert_eq!(admin.backlog(BacklogQueue::Messages).await.unwrap().entities, [(entity.key, 1)]);
    assert_eq!(admin.backlog(BacklogQueue::Jobs).await.unwrap().entities, []);
}

#[tokio::test(start_paused = true)]
async fn edit_mends_an_undecodable_entity_and_keeps_the_fields_of_the_other_release() {
    let (rig, old, _) = lone_node().await;
    meter(&old, "1").fill(1, 3).await.unwrap();
    old.abort().await;
    let node = started(rig.store_node("b").entity::<NewMeter>(())).await;
    let admin = node.admin().entities("meter");
    node.entity::<NewMeter>("1").show().await.unwrap_err();
    let state = admin.read("1").await.unwrap().state.unwrap();
    assert!(admin.check(&state).unwrap().contains("missing field `unit`"));

    let (tag, value) = edited(&admin, "unit", json!("kWh")).await;
    admin.replace("1", tag, &value).await.unwrap();
    assert_eq!(node.entity::<NewMeter>("1").show().await.unwrap(), "12 kWh");
    pass(10).await;
    assert_eq!(entries(&admin, "1").await.len(), 3);
}

/// The store still has the shown state, so only the owner can tell.
#[tokio::test(start_paused = true)]
async fn edit_behind_a_running_turn_is_stale() {
    let (_rig, node, admin) = lone_node().await;
    let (tag, value) = edited(&admin, "total", json!(0)).await;
    let (_, edit) = tokio::join!(meter(&node, "1").add_slowly(), admin.replace("1", tag, &value));
    assert_eq!(edit, Err(EntityAdminError::Stale));
    assert!(admin.locate("1").await.unwrap().presence.is_awake);
    assert_eq!(meter(&node, "1").add(0).await, Ok(13));
}

#[tokio::test(start_paused = true)]
async fn edit_whose_owner_dies_after_the_commit_succeeds_once() {
    let rig = usual_rig();
    let nodes = rig.store_pair(|builder| builder.entity::<Meter>(())).await;
    meter(&nodes[0], "1").add(12).await.unwrap();
    let [owner, other] = super::owner_first(nodes, "meter", "1").await;
    let admin = other.admin().entities("meter").timeout(HOUR);
    let (tag, value) = edited(&admin, "total", json!(100)).await;
    // The read takes 400 ms. The commit then takes effect after 200, and is answered after 400.
    rig.set_fault(Fault::Delay(SECOND / 5));
    let crash = async {
        tokio::time::sleep(SECOND * 7 / 10).await;
        owner.abort().await;
    };
    assert_eq!(tokio::join!(admin.replace("1", tag, &value), crash).0, Ok(()));
    assert_eq!(meter(&other, "1").add(1).await, Ok(101));
}

#[tokio::test(start_paused = true)]
async fn largest_state_can_be_edited_from_another_node() {
    let rig = usual_rig();
    let nodes = rig.store_pair(|builder| builder.entity::<Meter>(())).await;
    meter(&nodes[0], "1").fill(2_000_000, 0).await.unwrap();
    let [_owner, other] = super::owner_first(nodes, "meter", "1").await;
    let admin = other.admin().entities("meter");
    let state = admin.read("1").await.unwrap().state.unwrap();
    let mut value = state.value().to_vec();
    value[100] = b'y';
    value[1_500_000] = b'y';
    admin.replace("1", state.tag(), &value).await.unwrap();
    assert!(**admin.read("1").await.unwrap().state.unwrap().value() == value);
}

#[tokio::test(start_paused = true)]
async fn failed_timer_fires_at_once_after_a_correction_and_a_retry() {
    let (_rig, node, admin) = lone_node().await;
    meter(&node, "1").divide_soon().await.unwrap();
    assert_eq!(admin.restart_call("1", "no id").await, Ok(false));
    pass(70).await;
    let timer = admin.read("1").await.unwrap().calls.remove(0);
    let failure = timer.last_error.unwrap();
    assert!(failure.contains("divide by zero"), "{failure}");
    let (tag, value) = edited(&admin, "divisor", json!(4)).await;
    admin.replace("1", tag, &value).await.unwrap();
    assert_eq!(admin.restart_call("1", &timer.id).await, Ok(true));
    pass(1).await;
    assert_eq!(meter(&node, "1").add(0).await, Ok(3));
    assert_eq!(codes(&node).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn large_import_serves_no_call_before_its_end_and_leaves_no_row_of_an_earlier_one() {
    let (rig, node, admin) = lone_node().await;
    meter(&node, "1").fill(2_000_000, 1_000).await.unwrap();
    let error = begin_copy(&admin, "2", 999).await.finish().await.unwrap_err();
    assert_eq!(error.to_string(), "invalid entries: /readings has got 999 of 1000");
    let error = meter(&node, "2").add(1).await.unwrap_err();
    assert!(error.to_string().contains("retry the import"), "{error}");
    meter(&node, "2").add(5).send().await.unwrap();

    let overtaken = begin_copy(&admin, "2", 1_000).await;
    assert_eq!(begin_copy(&admin, "2", 1_000).await.finish().await, Ok(true));
    assert_eq!(overtaken.finish().await, Err(EntityAdminError::Stale));
    pass(70).await;
    assert_eq!(begin_copy(&admin, "2", 1_000).await.finish().await, Ok(false));
    assert_eq!(meter(&node, "2").add(0).await, Ok(17));
    assert!(entries(&admin, "2").await == entries(&admin, "1").await);
    // One further row has the id of the message.
    assert_eq!(rig.rows_besides_records().await, 2_001);
}

#[tokio::test(start_paused = true)]
async fn cut_imports_keep_no_node_from_getting_ready() {
    let (rig, node, admin) = lone_node().await;
    meter(&node, "1").fill(2_000_000, 1_000).await.unwrap();
    for key in ["2", "3"] {
        begin_copy(&admin, key, 999).await.finish().await.unwrap_err();
    }
    let newcomer = rig.store_node("b").entity::<Meter>(()).seeds(["a"]).start().await.unwrap();
    pass(30).await;
    assert!(newcomer.is_ready());
}

#[tokio::test(start_paused = true)]
async fn kind_without_code_is_deleted_and_can_return_empty() {
    let (rig, old, _) = lone_node().await;
    let node = started(rig.store_node("b").entity::<Gauge>(()).seeds(["a"])).await;
    node.entity::<Gauge>("1").raise().await.unwrap();
    meter(&node, "2").fill(0, 2_500).await.unwrap();
    meter(&node, "3").divide().send().await.unwrap();
    let admin = node.admin().entities("meter");
    assert_eq!(admin.delete_kind().unwrap_err(), EntityAdminError::KindInUse("meter".into()));
    drop(old.leave().await);
    pass(10).await;

    let mut deletion = admin.delete_kind().unwrap();
    while !deletion.is_done() {
        deletion = deletion.step().await.unwrap();
    }
    assert_eq!((deletion.deleted_entities(), rig.rows_besides_records().await), (2, 0));
    assert_eq!(node.entity::<Gauge>("1").raise().await, Ok(2));
    let _new = started(rig.store_node("c").entity::<Meter>(()).seeds(["b"])).await;
    for key in ["1", "2", "3"] {
        assert_eq!(meter(&node, key).add(1).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn survey_finds_the_busiest_the_largest_and_the_failing_entity_on_any_node() {
    let rig = usual_rig();
    let [a, b] = rig.store_pair(|builder| builder.entity::<Meter>(())).await;
    meter(&a, "large").fill(9_000, 0).await.unwrap();
    meter(&a, "failing").divide_soon().await.unwrap();
    for number in 0..1_250 {
        let key = if number % 10 == 0 { "busy".to_owned() } else { number.to_string() };
        tokio::spawn(meter(&a, &key).add(1).into_future());
        tokio::time::sleep(SECOND / 50).await;
    }
    let stats = async || {
        let mut stats = KindStats::default();
        for report in a.admin().survey().await.into_values() {
            stats.merge(report.unwrap().kinds["meter"].clone());
        }
        stats
    };
    let found = stats().await;
    let first = [&found.busiest[0].0, &found.largest[0].0, &found.failing[0].0];
    assert_eq!(first.map(ToString::to_string), ["busy", "large", "failing"]);
    assert!((49.0..51.0).contains(&found.calls_per_second), "{found:?}");
    assert!((4..20).contains(&found.mean_latency.as_millis()), "{found:?}");
    pass(20).await;
    assert_eq!(stats().await.calls_per_second, 0.0);

    rig.hub().cut(a.id(), b.id());
    assert_eq!(a.admin().survey().await[b.id()], None);
}
