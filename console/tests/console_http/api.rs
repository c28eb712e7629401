//! The probes, the metrics and the JSON API of a live node.

use std::sync::atomic::Ordering;

use ordu::NodeId;
use ordu::store::MemoryStore;
use ordu_console::model::{ChildDetail, ChildState, Health, Names, Outcome, Plan, Snapshot};
use ordu_console::{AccessLevel, Console};
use serde_json::json;

use crate::cluster::{
    Blocker, Counter, IS_UNBLOCKED, TIMEOUT, builder, converge, pair, quarantine,
    register_children, serve, start, started, wait_until,
};
use crate::http::Http;
use crate::rooms::Room;

async fn snapshot(http: &Http) -> Snapshot {
    http.get("api/snapshot").await.json()
}

async fn detail(http: &Http, id: &str) -> ChildDetail {
    http.get(&format!("api/child?id={id}")).await.json()
}

#[tokio::test]
async fn snapshot_shows_the_whole_cluster() {
    let (a, b, http) = pair(builder("a").supervisor("jobs")).await;
    register_children(&a).await;
    b.supervisor_named("jobs").unwrap().start::<Counter>(0).await.unwrap();
    converge(&a).await;
    wait_until("both links", async || snapshot(&http).await.links.len() == 2).await;

    let seen = snapshot(&http).await;
    assert_eq!((seen.cluster.as_str(), seen.observer.as_str()), ("shop", "a"));
    assert!(seen.health.ready && seen.can.contains(&"drain".into()));
    assert_eq!((seen.children.len(), &seen.members[1].labels["zone"]), (21, &"b".to_owned()));
    for view in a.supervisor().children() {
        let child = seen.children.iter().find(|child| child.id == view.id.to_string()).unwrap();
        assert_eq!(child.name, view.name.map(|name| name.to_string()));
        assert_eq!(child.node, view.process.map(|process| process.node().to_string()));
        assert_eq!(child.state, ChildState::Running);
    }
    for member in &seen.members {
        let own = seen.children.iter().filter(|child| child.node.as_ref() == Some(&member.id));
        assert_eq!((member.children, member.role.as_str()), (own.count(), "worker"));
    }
    let [default, jobs] = seen.supervisors.as_slice() else { panic!("{:?}", seen.supervisors) };
    assert_eq!((jobs.children, default.children, default.mode.as_str()), (1, 20, "eventual"));
    let pause = json!({"action": "pause_moves", "supervisor": jobs.name});
    http.act(pause).await.json::<Outcome>();
    converge(&a).await;
    assert!(b.supervisor_named("jobs").unwrap().plan_moves().await.unwrap().paused);
    let overview: Snapshot = http.get("api/overview").await.json();
    assert!(overview.children.is_empty() && overview.supervisors[1].moves_paused);
    let plan = async |query: &str| http.get(&format!("api/plan?{query}")).await.json::<Plan>();
    let all = [plan("without=a").await, plan("supervisor=&without=b").await];
    assert_eq!(all[0].moves.len() + all[1].moves.len(), 21);
    assert_eq!(plan("without=").await.paused, [jobs.name.as_str()]);
    assert!(plan("supervisor=default").await.paused.is_empty());

    assert_eq!(seen.registries, ["default"]);
    let page: Names = http.get("api/names?prefix=cart%2F1&limit=2").await.json();
    let next = format!("api/names?prefix=cart/1&limit=3&after={}", page.next.unwrap());
    let page: Names = http.get(&next).await.json();
    let texts: Vec<&str> = page.names.iter().map(|entry| entry.name.as_str()).collect();
    assert_eq!(texts, ["cart/11", "cart/12", "cart/13"]);
    assert_eq!(http.get("api/names?limit=20").await.json::<Names>().next, None);
    assert_eq!(http.get("api/names?limit=&registry=").await.json::<Names>().names.len(), 20);
    assert_eq!(jobs.name, "jobs");
}

#[tokio::test]
async fn history_of_a_child_covers_other_nodes() {
    let (a, b, http) = pair(builder("a")).await;
    let seen = snapshot(&http).await;
    let child = seen.children.iter().find(|child| child.node.as_deref() == Some("b")).unwrap();
    let counter = a.supervisor().get::<Counter>(child.name.as_deref().unwrap());
    let total = Some(json!({"total": counter.add(100).await.unwrap()}));
    wait_until("the state", async || detail(&http, &child.id).await.state == total).await;
    let plan: Plan = http.get("api/plan?without=b").await.json();
    assert_eq!(plan.moves.len(), seen.members[1].children);

    let on = async |node: &str| {
        let is_there = async || detail(&http, &child.id).await.child.node.as_deref() == Some(node);
        wait_until(node, is_there).await;
    };
    http.act(json!({"action": "restart", "child": child.id})).await.json::<Outcome>();
    on("b").await;
    http.act(json!({"action": "drain", "node": "b"})).await.json::<Outcome>();
    on("a").await;
    http.act(json!({"action": "uncordon", "node": "b"})).await.json::<Outcome>();
    http.act(json!({"action": "drain", "node": "a"})).await.json::<Outcome>();
    wait_until("the drain", async || snapshot(&http).await.members[1].children == 20).await;
    http.act(json!({"action": "uncordon", "node": "a"})).await.json::<Outcome>();
    converge(&a).await;
    snapshot(&http).await;
    b.abort().await;
    on("a").await;

    let detail = detail(&http, &child.id).await;
    let kinds = detail.events.iter().filter_map(|event| event.kind.strip_prefix("child_"));
    assert!(kinds.eq(["started", "restarted", "moved", "moved", "failed_over"]), "{detail:#?}");
    assert_eq!(detail.sentences[0], "The child runs on a.");
    assert!(detail.sentences.iter().any(|text| text.contains("b was down")), "{detail:#?}");
    let moves = detail.explanation["moves"].as_array().unwrap();
    assert_eq!(moves.last().unwrap()["cause"], "node_lost");
    let candidate = &detail.explanation["candidates"][0];
    assert!(candidate["node"].is_string() && candidate["with_same_key"].is_u64(), "{candidate}");
    wait_until("all failovers", async || snapshot(&http).await.members[0].children == 20).await;
    let events = snapshot(&http).await.events;
    let failovers: Vec<_> =
        events.iter().filter(|event| event.kind == "child_failed_over").collect();
    assert_eq!(failovers.iter().map(|entry| entry.count).sum::<u64>(), 20);
    assert!(failovers.len() < 20 && events.iter().any(|event| event.kind == "member_down"));
}

#[tokio::test]
async fn quarantine_is_explained_and_released() {
    let node = started(builder("a")).await;
    let http = serve(Console::new(node.clone()).without_token(AccessLevel::Operator)).await;
    let id = quarantine(&node).await.to_string();
    let seen = snapshot(&http).await;
    assert_eq!(seen.children[0].state, ChildState::Quarantined);
    assert_eq!(seen.health.problems[0].code, "quarantined");
    wait_until("the event", async || {
        let events = detail(&http, &id).await.events;
        events.iter().any(|event| event.text.starts_with("fragile went into quarantine"))
    })
    .await;
    let stuck = detail(&http, &id).await;
    let given_up = &stuck.explanation["given_up"][0];
    assert!(given_up["reason"].as_str().unwrap().contains("on demand"), "{stuck:#?}");
    assert!(given_up["node"].is_string() && given_up["failures"].is_u64(), "{given_up}");
    assert_eq!(stuck.state_note.as_deref(), Some("the child is not running"));
    assert_eq!(http.act(json!({"action": "restart", "child": id})).await.error(), "409 refused");

    http.act(json!({"action": "release", "child": id})).await.json::<Outcome>();
    let runs = async || snapshot(&http).await.children[0].state == ChildState::Running;
    wait_until("the start", runs).await;
    assert_eq!(http.act(json!({"action": "release", "child": id})).await.error(), "409 refused");
}

#[tokio::test]
async fn stranded_child_is_named() {
    let node = started(builder("a")).await;
    let child = quarantine(&node).await;
    node.admin().cordon(node.id()).await.unwrap();
    node.supervisor().release(child).await.unwrap();
    let problem = node.health().await.problems[0].to_string();
    assert!(problem.contains(r#"such as fragile of kind "counter""#), "{problem}");
}

#[tokio::test]
async fn bad_requests_get_typed_errors() {
    let http =
        serve(Console::new(started(builder("a")).await).without_token(AccessLevel::Operator)).await;
    let unknown = "0".repeat(32);
    for (path, error) in [
        ("api/child", "400 bad_request"),
        ("api/child?id=%C3%A9%C3%A9", "400 bad_request"),
        (&format!("api/child?id={unknown}"), "404 not_found"),
        ("api/names?limit=0", "400 bad_request"),
        ("api/names?limit=10001", "400 bad_request"),
        ("api/names?after=abc", "400 bad_request"),
        ("api/names?prefx=a", "400 bad_request"),
        ("api/names?registry=other", "404 not_found"),
        ("api/plan?supervisor=other", "404 not_found"),
        ("api/plan?without=z", "404 not_found"),
        ("api", "404 not_found"),
        ("api/", "404 not_found"),
        ("api/other", "404 not_found"),
        ("api/action", "405 method_not_allowed"),
    ] {
        assert_eq!(http.get(path).await.error(), error, "{path}");
    }
    for (action, error) in [
        (json!({"action": "explode"}), "400 bad_request"),
        (json!({"action": "drain"}), "400 bad_request"),
        (json!({"action": "drain", "node": "z"}), "404 not_found"),
        (json!({"action": "drain", "node": "a", "dry_run": true}), "400 bad_request"),
        (json!({"action": "accept_lost_writes", "dry_run": true}), "400 bad_request"),
        (json!({"action": "uncordon", "node": "a"}), "409 refused"),
        (json!({"action": "uncordon", "node": "z"}), "404 not_found"),
        (json!({"action": "release", "child": unknown}), "404 not_found"),
        (json!({"action": "pause_moves", "supervisor": "other"}), "404 not_found"),
        (json!({"action": "cordon", "node": "a".repeat(64 << 10)}), "413 too_large"),
    ] {
        assert_eq!(http.act(action).await.error(), error);
    }
}

#[tokio::test]
async fn metrics_have_types_and_escaped_labels() {
    let http = serve(Console::new(started(builder(r#"a"\"#)).await)).await;
    let metrics = http.get("metrics").await;
    assert!(metrics.head.contains("text/plain; version=0.0.4"));
    let mut declared = "";
    for line in metrics.body.lines().filter(|line| !line.starts_with("# HELP ordu_")) {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            declared = rest.split(' ').next().unwrap();
            continue;
        }
        assert!(line.starts_with(declared) && line.contains(r#"{node="a\"\\""#), "{line}");
        assert!(line.rsplit_once("} ").unwrap().1.parse::<f64>().is_ok(), "{line}");
    }
    assert!(metrics.body.contains(r#"status="alive"} 1"#), "{}", metrics.body);
    let is_fresh =
        async || http.get("metrics").await.body.contains(r#"ordu_journals{node="a\"\\"} 1"#);
    wait_until("a reading of the state machine", is_fresh).await;
}

#[tokio::test]
async fn node_is_not_ready_while_it_joins_or_leaves() {
    let probes = async |http: &Http| {
        let health: Health = http.get("api/health").await.json();
        (http.get("healthz").await.status, http.get("readyz").await.status, health.ready)
    };
    let joining = builder("c").seeds(["127.0.0.1:1"]).may_create_cluster(false).start().await;
    let http = serve(Console::new(joining.unwrap())).await;
    assert_eq!(probes(&http).await, (200, 503, false));
    assert_eq!(snapshot(&http).await.health.problems[0].code, "joining");

    let (a, _b, http) = pair(builder("a")).await;
    assert_eq!(probes(&http).await, (200, 200, true));
    let blocker = a.supervisor().ensure::<Blocker>("blocker", ()).grace(TIMEOUT);
    let blocker = start(blocker.needs_node(NodeId::new("a").unwrap())).await;
    let id = blocker.as_handle().child_id().unwrap().to_string();
    for _ in 0..3 {
        blocker.block().deliver_at_most_once().await.unwrap();
    }
    let length = async || detail(&http, &id).await.mailbox.map(|mailbox| mailbox.length);
    wait_until("two waiting messages", async || length().await == Some(2)).await;

    let leave = tokio::spawn(a.leave().timeout(TIMEOUT).into_future());
    wait_until("the leave", async || http.get("readyz").await.status == 503).await;
    assert_eq!(probes(&http).await, (200, 503, false));
    assert_eq!(snapshot(&http).await.members[0].status, "leaving");
    assert!(http.get("metrics").await.body.contains("ordu_ready{node=\"a\"} 0"));

    IS_UNBLOCKED.store(true, Ordering::Relaxed);
    drop(leave.await.unwrap());
    assert_eq!(probes(&http).await, (200, 503, false));
    assert_eq!(http.get("api/snapshot").await.error(), "503 unavailable");
}

#[tokio::test]
async fn node_with_another_store_is_not_ready() {
    let node = |id| builder(id).store(MemoryStore::new()).shards(2).entity::<Room>(());
    let a = started(node("a")).await;
    a.entity::<Room>("1").book("Ann".into()).timeout(TIMEOUT).await.unwrap();
    let b = node("b").seeds([a.local_addr()]).start().await.unwrap();
    let http = serve(Console::new(b.clone()).without_token(AccessLevel::Operator)).await;
    wait_until("the report", async || {
        let health: Health = http.get("api/health").await.json();
        b.is_ready() && health.problems.iter().any(|found| found.text.contains("another store"))
    })
    .await;
    assert_eq!(http.get("readyz").await.error(), "503 unavailable");
    assert!(http.get("metrics").await.body.contains("ordu_ready{node=\"b\"} 0"));
}
