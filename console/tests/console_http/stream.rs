//! The stream of updates, and the timeline that other sources fill.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::{Body, BodyDataStream};
use axum::extract::Request;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use ordu::inspect::{ChildView, Incarnation, MemberId, MemberStatus, MemberView};
use ordu::store::MemoryStore;
use ordu::{ChildId, NodeId, ProcessId};
use ordu_console::model::{
    ApiError, Changes, ChildDetail, NameQuery, Names, Plan, Snapshot, Update,
};
use ordu_console::{AccessLevel, Console, Source, Timeline};
use ordu_core::{Output, Scope, ViewChange};
use tokio::io::AsyncBufReadExt;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use crate::cluster::{Counter, TIMEOUT, builder, pair, start, started};
use crate::rooms::Room;

/// Changes a list as the page does.
fn apply<T: Clone, I: Ord>(
    changes: Option<Changes<T, I>>,
    list: &mut Arc<Vec<T>>,
    id: fn(&T) -> &I,
) {
    let Some(Changes { set, removed }) = changes else { return };
    let list = Arc::make_mut(list);
    list.retain(|old| !removed.contains(id(old)) && set.iter().all(|new| id(new) != id(old)));
    list.extend(set);
    list.sort_by(|a, b| id(a).cmp(id(b)));
}

#[tokio::test]
async fn updates_lead_to_the_same_cluster_as_a_snapshot() {
    let (a, _b, http) = pair(builder("a")).await;
    let (response, reader) = http.open("GET", "api/stream", &[], "").await;
    assert!(response.head.contains("content-type: text/event-stream"));
    let mut lines = reader.lines();
    let mut next = async || loop {
        let line = timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap()?;
        if let Some(data) = line.strip_prefix("data: ") {
            return Some(data.to_owned());
        }
    };
    let mut seen: Snapshot = serde_json::from_str(&next().await.unwrap()).unwrap();

    let old = a.supervisor("default").children();
    a.supervisor("default").child(old[7].id).terminate().await.unwrap();
    a.supervisor("default").child(old[19].id).terminate().await.unwrap();
    start(a.supervisor("default").ensure::<Counter>("new", 0)).await;
    let wanted: Snapshot = http.get("api/snapshot").await.json();
    assert_eq!(wanted.children.len(), 19);
    let mut is_idle = false;
    while !(is_idle && seen.children == wanted.children) {
        let data = next().await.unwrap();
        is_idle = !data.contains(',');
        match serde_json::from_str::<Update>(&data) {
            Ok(update) => {
                assert!(
                    update.children.as_ref().is_none_or(|changes| changes.set.len() <= 1),
                    "{data}"
                );
                apply(update.children, &mut seen.children, |child| &child.id);
                apply(update.events, &mut seen.events, |event| &event.id);
            }
            // A slow machine misses updates.
            Err(_) => seen = serde_json::from_str(&data).unwrap(),
        }
    }
    assert!(wanted.events.iter().all(|event| seen.events.contains(event)));

    a.abort().await;
    while next().await.is_some() {}
}

/// A source with a time that the test sets. It counts its snapshots.
#[derive(Default)]
struct Clock {
    time_ms: AtomicU64,
    snapshots: AtomicU64,
}

#[async_trait]
impl Source for Clock {
    fn version(&self) -> u64 {
        self.time_ms.load(Ordering::Relaxed)
    }

    async fn snapshot(&self) -> Result<Snapshot, ApiError> {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
        let mut snapshot = Snapshot::default();
        snapshot.time_ms = self.version();
        Ok(snapshot)
    }

    async fn child(&self, _: ChildId) -> Result<ChildDetail, ApiError> {
        Err(ApiError::unsupported("explain"))
    }

    async fn names(&self, _: NameQuery) -> Result<Names, ApiError> {
        Err(ApiError::unsupported("list names"))
    }

    async fn plan(&self, _: Option<String>, _: Option<NodeId>) -> Result<Plan, ApiError> {
        Err(ApiError::unsupported("plan"))
    }
}

async fn open(router: &mut Router) -> Response {
    let request = Request::get("http://localhost/api/stream").body(Body::empty());
    router.call(request.expect("the request is valid")).await.expect("routers never fail")
}

async fn next_event(stream: &mut BodyDataStream) -> String {
    let bytes = stream.next().await.expect("the stream is open").expect("streams never fail");
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test(start_paused = true)]
async fn streams_share_their_work_and_have_no_queue() {
    let clock = Arc::new(Clock::default());
    let mut router =
        Console::with_source(clock.clone()).without_token(AccessLevel::Monitor).router().unwrap();
    let tick = async || {
        clock.time_ms.fetch_add(1, Ordering::Relaxed);
        sleep(Duration::from_secs(1)).await;
        clock.snapshots.load(Ordering::Relaxed)
    };
    assert_eq!(tick().await, 0, "no page is open");

    let mut streams = Vec::new();
    for _ in 0..32 {
        let mut stream = open(&mut router).await.into_body().into_data_stream();
        assert!(next_event(&mut stream).await.starts_with("event: snapshot\ndata: {"));
        streams.push(stream);
    }
    assert_eq!(open(&mut router).await.status(), 429);
    for time_ms in 2..5 {
        assert_eq!(tick().await, time_ms, "each change costs one snapshot");
        let update = format!("event: update\ndata: {{\"time_ms\":{time_ms}}}\n\n");
        assert_eq!(next_event(&mut streams[0]).await, update);
    }
    let late = next_event(&mut streams[1]).await;
    assert!(late.starts_with("event: snapshot") && late.contains("\"time_ms\":4"), "{late}");
    assert_eq!(next_event(&mut streams[1]).await, ":\n\n");

    streams.clear();
    assert_eq!(tick().await, 4, "all pages are closed");
    let mut stream = open(&mut router).await.into_body().into_data_stream();
    assert!(next_event(&mut stream).await.contains("\"time_ms\":5"));
}

#[test]
fn timeline_of_outputs_is_grouped_and_bounded() {
    let id = |number: u64| ChildId::from_bytes(u128::from(number).to_be_bytes());
    let runs = |number, node: &str| {
        let member_id = MemberId::new(NodeId::new(node).unwrap(), Incarnation::NONE);
        let view = ChildView::new(id(number), "cart".into(), Some(ProcessId { member_id, number }));
        let scope = Scope::named("default");
        let child = id(number);
        Output::View(ViewChange::Child { scope, child, view: Some(view) })
    };
    let mut timeline = Timeline::new();
    (0..3).for_each(|number| timeline.record(number, &runs(number, "a")));
    timeline.record(10, &runs(0, "b"));
    let node = NodeId::new("a").unwrap();
    let view = Some(MemberView::new(node.clone(), Incarnation::NONE, MemberStatus::Down));
    timeline.record(20, &Output::View(ViewChange::Member { node, view }));
    (1..3).for_each(|number| timeline.record(30, &runs(number, "b")));
    let events = timeline.events();
    let texts: Vec<&str> = events.iter().map(|event| event.text.as_str()).collect();
    let moved = "child 00000000 moved from a to b";
    assert_eq!(texts, ["3 children started on a", moved, "2 children failed over from a to b"]);
    assert_eq!((&events[0].child, &events[1].child), (&None, &Some(id(0).to_string())));
    assert!(Arc::ptr_eq(&events, &timeline.events()));
    timeline.record(40, &runs(1, "a"));
    let kinds = timeline.history(id(1)).into_iter().map(|event| event.kind);
    assert!(kinds.eq(["child_started", "child_failed_over", "child_returned"]));

    for step in 1..=33_000 {
        timeline.record(step * 2_000, &runs(0, if step % 2 == 0 { "b" } else { "c" }));
    }
    assert_eq!(timeline.events().len(), 500);
    assert_eq!((timeline.history(id(0)).len(), timeline.history(id(1)).len()), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn means_of_commits_cover_the_last_minute() {
    let node =
        started(ordu::test::node().store(MemoryStore::new()).shards(1).entity::<Room>(())).await;
    let mut router =
        Console::new(node.clone()).without_token(AccessLevel::Monitor).router().unwrap();
    for rooms in [4, 2] {
        sleep(Duration::from_secs(62)).await;
        let mut stream = open(&mut router).await.into_body().into_data_stream();
        assert!(next_event(&mut stream).await.contains(r#""commit_ms":null,"batch_size":null"#));
        let book = |key: u8| node.entity::<Room>(key.to_string()).book("Ada".into()).into_future();
        try_join_all((0..rooms).map(book)).await.unwrap();
        let update = next_event(&mut stream).await;
        assert!(update.contains(&format!(r#""commit_ms":0.0,"batch_size":{rooms}.0"#)), "{update}");
    }
}
