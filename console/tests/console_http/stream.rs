//! The stream of updates.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::Request;
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use ordu::store::MemoryStore;
use ordu_console::model::{Changes, Snapshot, Update};
use ordu_console::{AccessLevel, Console};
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

    let old = a.supervisor().children();
    a.supervisor().child(old[7].id).terminate().await.unwrap();
    a.supervisor().child(old[19].id).terminate().await.unwrap();
    start(a.supervisor().ensure::<Counter>("new", 0)).await;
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

async fn open(router: &mut Router) -> Response {
    let request = Request::get("http://localhost/api/stream").body(Body::empty());
    router.call(request.expect("the request is valid")).await.expect("routers never fail")
}

async fn next_bytes(stream: &mut BodyDataStream) -> Bytes {
    stream.next().await.expect("the stream is open").expect("streams never fail")
}

async fn next_event(stream: &mut BodyDataStream) -> String {
    String::from_utf8_lossy(&next_bytes(stream).await).into_owned()
}

#[tokio::test(start_paused = true)]
async fn streams_share_their_work_and_have_no_queue() {
    let node = started(ordu::test::node()).await;
    let mut router = Console::new(node).without_token(AccessLevel::Monitor).router().unwrap();
    let mut streams = Vec::new();
    for _ in 0..32 {
        let mut stream = open(&mut router).await.into_body().into_data_stream();
        assert!(next_event(&mut stream).await.starts_with("event: snapshot\ndata: {"));
        streams.push(stream);
    }
    assert_eq!(open(&mut router).await.status(), 429);
    for _ in 0..3 {
        let first = next_bytes(&mut streams[0]).await;
        let second = next_bytes(&mut streams[1]).await;
        assert!(first.starts_with(b"event: update\ndata: {\"time_ms\":"), "{first:?}");
        assert_eq!(first.as_ptr(), second.as_ptr(), "each update is encoded only once");
    }
    let late = next_event(&mut streams[2]).await;
    assert!(late.starts_with("event: snapshot"), "a slow reader skips the updates: {late}");
    assert!(next_event(&mut streams[2]).await.starts_with("event: update"));

    streams.clear();
    sleep(Duration::from_secs(5)).await;
    let mut stream = open(&mut router).await.into_body().into_data_stream();
    assert!(next_event(&mut stream).await.starts_with("event: snapshot"));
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
