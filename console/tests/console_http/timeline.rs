//! Each console gives the same account of the cluster, or says whose part is missing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use ordu::config::Budget;
use ordu::test::Network;
use ordu::{Context, Node, NodeBuilder, Restart};
use ordu_console::model::{
    ApiError, ChildDetail, ChildState, ErrorCode, Event, Events, GapCause, GroupMembers, Groups,
    Health, Names, Outcome, Snapshot,
};
use ordu_console::{AccessLevel, Console};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::sleep;
use tower_service::Service;

use crate::cluster::{Counter, converge};

const TOKEN: &str = "token-of-an-operator";

/// A child that cannot start while its environment is set.
struct Poller;

#[ordu::child(kind = "poller", stateless, env = Arc<AtomicBool>)]
impl Poller {
    fn new(cx: &mut Context<Self>) -> Result<Self, std::io::Error> {
        match cx.env().load(Ordering::Relaxed) {
            true => Err(std::io::Error::other("wrong password")),
            false => Ok(Self),
        }
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize, ordu::Merge)]
struct Tally {
    votes: ordu::merge::Counter,
}

#[ordu::child(kind = "tally")]
impl Tally {
    fn is_there(&self) {}

    async fn hang(&mut self) {
        std::future::pending().await
    }
}

struct Api(Router);

impl Api {
    fn of(node: &Node) -> Self {
        let console = Console::new(node.clone()).token("olga", AccessLevel::Operator, TOKEN);
        Self(console.router().expect("the token is valid"))
    }

    async fn send<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, ApiError> {
        let request = Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("/api/{path}"))
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("content-type", "application/json")
            .body(Body::from(body.map(|body| body.to_string()).unwrap_or_default()));
        let Ok(response) = self.0.clone().call(request.expect("the path is valid")).await;
        let is_success = response.status().is_success();
        let bytes = to_bytes(response.into_body(), usize::MAX).await.expect("the body ends");
        match is_success {
            true => Ok(serde_json::from_slice(&bytes).expect("the body fits the model")),
            false => Err(serde_json::from_slice(&bytes).expect("errors are JSON")),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> T {
        self.send(path, None).await.expect("the request succeeds")
    }

    async fn act(&self, action: Value) -> Result<String, ApiError> {
        Ok(self.send::<Outcome>("action", Some(action)).await?.text)
    }

    /// Returns the texts of the matching events, oldest first.
    async fn story(&self, query: &str) -> Vec<String> {
        let Events { events, .. } = self.get(&format!("events?{query}")).await;
        events.into_iter().rev().map(|event| event.text).collect()
    }

    async fn problems(&self) -> Vec<(String, String)> {
        let Health { problems, .. } = self.get("health").await;
        problems.into_iter().map(|problem| (problem.code, problem.text)).collect()
    }
}

/// Starts the nodes `a`, `b` and `c`, and `d`, which runs no children.
async fn cluster(network: &Network, is_broken: &Arc<AtomicBool>) -> [Node; 4] {
    let mut count = 0;
    let configure = |node: NodeBuilder| {
        count += 1;
        match count {
            4 => node,
            _ => {
                node.child::<Counter>(()).child::<Tally>(()).child::<Poller>(Arc::clone(is_broken))
            }
        }
    };
    network.cluster(["a", "b", "c", "d"], configure).await
}

async fn seconds(count: u64) {
    sleep(Duration::from_secs(count)).await;
}

fn gaps(snapshot: &Snapshot) -> Vec<(GapCause, String)> {
    snapshot.event_summary.gaps.iter().map(|gap| (gap.cause, gap.nodes.join(" "))).collect()
}

/// Returns the timeline without the ids, which differ between consoles.
fn account(snapshot: &Snapshot) -> Vec<(u64, String, Option<String>)> {
    let entry = |event: &Event| (event.time_ms, event.text.clone(), event.entry.clone());
    snapshot.events.iter().map(entry).collect()
}

#[tokio::test(start_paused = true)]
async fn every_console_tells_of_a_partition_and_its_losses() {
    let network = Network::new();
    let [a, b, c, d] = cluster(&network, &Arc::default()).await;
    let watching = Api::of(&d);
    for number in 0..1_200 {
        a.supervisor().ensure::<Counter>(format!("cart/{number}"), 1).await.unwrap();
    }
    converge(&a).await;

    network.partition(&[&c], &[&a, &b, &d]);
    seconds(30).await;
    let during: Snapshot = watching.get("overview").await;
    assert_eq!(gaps(&during), [(GapCause::Unreachable, "c".into())]);
    assert!(!during.events.iter().any(|event| event.text.contains("from a to c")));

    // The other carts get a replacement that nobody uses.
    for (number, node) in (0..700).flat_map(|number| [(number, &a), (number, &c)]) {
        node.supervisor().get::<Counter>(format!("cart/{number}")).add(1).await.unwrap();
    }

    network.heal();
    seconds(30).await;
    let after: Snapshot = watching.get("overview").await;
    assert_eq!(gaps(&after), []);
    assert!(after.events.iter().any(|event| event.text.contains("failed over from a to c")));
    assert!(after.events.iter().any(|event| event.text == "c is down, as seen by a, b, d"));
    assert!(after.events.iter().any(|event| event.text == "a is down, as seen by c"));
    assert_eq!((after.event_summary.duplicates, after.event_summary.losses), (1_200, 700));
    assert_eq!(after.health.problems[0].code, "state-lost");
    for late in [&a, &c] {
        assert_eq!(account(&Api::of(late).get("overview").await), account(&after));
    }

    // Each count opens its children on any console.
    let other = Api::of(&b);
    let mut names = BTreeSet::new();
    for entry in after.events.iter().filter(|event| event.is_loss) {
        let query = format!("events?limit=10000&entry={}", entry.entry.as_ref().unwrap());
        let Events { events, .. } = other.get(&query).await;
        assert_eq!(events.len() as u64, entry.count);
        names.extend(events.into_iter().filter_map(|event| event.name));
    }
    assert_eq!(names, BTreeSet::from_iter((0..700).map(|number| format!("cart/{number}"))));
    assert!(other.story("name=cart/700&only=duplicates").await[0].contains("nobody had written"));
    let survivor = a.supervisor().lookup("cart/7").unwrap().process.unwrap();
    let story = other.story("name=cart/7&only=losses").await;
    let start = format!("cart/7 ran twice; the process on {} survived", survivor.node());
    assert!(matches!(&story[..], [only] if only.starts_with(&start)), "{story:?}");

    seconds(3_600).await;
    assert_eq!(watching.problems().await, []);
}

#[tokio::test(start_paused = true)]
async fn merged_duplicate_and_orderly_leave_are_no_loss() {
    let network = Network::new();
    let [a, b, c, d] = cluster(&network, &Arc::default()).await;
    let tally = a.supervisor().ensure::<Tally>("tally", ()).await.unwrap();
    converge(&a).await;
    network.partition(&[&c], &[&a, &b, &d]);
    seconds(30).await;
    network.heal();
    seconds(30).await;
    tally.as_handle().move_to(b.id()).await.unwrap();
    let api = Api::of(&d);
    assert_eq!(api.story("only=duplicates").await.len(), 1);

    seconds(1).await;
    b.leave().await.unwrap();
    tally.is_there().await.unwrap();
    seconds(1).await;
    let snapshot: Snapshot = api.get("overview").await;
    let last = Vec::from_iter(snapshot.events.iter().rev().take(2).map(|event| &event.text));
    assert!(last.iter().any(|text| *text == "b left the cluster in good order"), "{last:?}");
    assert!(last.iter().any(|text| text.ends_with("because b left the cluster")), "{last:?}");
    assert_eq!((snapshot.event_summary.losses, api.problems().await), (0, Vec::new()));
    assert_eq!(gaps(&snapshot), [(GapCause::Stopped, "b".into())]);
    assert_eq!(snapshot.health.gaps, snapshot.event_summary.gaps);
}

#[tokio::test(start_paused = true)]
async fn move_does_not_hide_a_failover_or_a_refusal() {
    let network = Network::new();
    let [a, b, c, d] = cluster(&network, &Arc::default()).await;
    let cart = a.supervisor().ensure::<Counter>("cart", 1).await.unwrap();
    cart.as_handle().move_to(b.id()).await.unwrap();
    let id = cart.as_handle().child_id().unwrap().to_string();
    seconds(1).await;
    let api = Api::of(&a);

    api.act(json!({"action": "move", "child": id, "node": "d"})).await.unwrap_err();
    assert!(api.story("only=actions").await[1].starts_with("cart has refused that request: "));

    network.partition(&[&b], &[&a, &c, &d]);
    let outcome = api.act(json!({"action": "move", "child": id, "node": "c"})).await;
    assert_eq!(outcome.unwrap(), "cart is on c without its state: b is down");
}

#[tokio::test(start_paused = true)]
async fn stuck_drain_names_its_child_and_a_leave_its_loss() {
    let [a, b, c, d] = cluster(&Network::new(), &Arc::default()).await;
    for number in 0..30 {
        a.supervisor().ensure::<Counter>(format!("cart/{number}"), 1).await.unwrap();
    }
    a.supervisor().ensure::<Counter>("printer", 1).needs_node(b.id().clone()).await.unwrap();
    let api = Api::of(&d);
    api.act(json!({"action": "drain", "node": "a"})).await.unwrap();
    assert_eq!(api.problems().await, []);
    assert!(api.story("").await.iter().any(|text| text.ends_with("because a was drained")));

    api.act(json!({"action": "drain", "node": "b"})).await.unwrap();
    let problems = api.problems().await;
    let [(code, text)] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!(code, "drain-stuck");
    assert!(text.starts_with("on b: ") && text.contains("run 1 of") && text.contains("printer"));

    let tally = a.supervisor().ensure::<Tally>("tally", ()).await.unwrap();
    let host = tally.as_handle().process_id().unwrap();
    assert_eq!(host.node(), c.id());
    tally.hang().deliver_at_most_once().await.unwrap();
    assert!(c.leave().await.is_err());
    seconds(1).await;
    let problems = Api::of(&a).problems().await;
    let loss = problems.iter().find(|(code, _)| code == "state-lost");
    assert!(loss.is_some_and(|(_, text)| text.contains("c left the cluster, and")), "{problems:?}");
}

#[tokio::test(start_paused = true)]
async fn child_that_fails_elsewhere_shows_its_error_until_after_its_end() {
    let is_broken = Arc::default();
    let [a, b, _c, d] = cluster(&Network::new(), &is_broken).await;
    let poller = a.supervisor().ensure::<Poller>("poller", ()).needs_node(b.id().clone());
    let budget = Budget { failures: 1_000, ..Budget::default() };
    let poller = poller.restart(Restart::Permanent).budget(budget).await.unwrap();
    let id = poller.as_handle().child_id().unwrap().to_string();
    seconds(1).await;
    let api = Api::of(&d);

    is_broken.store(true, Ordering::Relaxed);
    let error = api.act(json!({"action": "restart", "child": id})).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Refused);
    assert!(error.message.starts_with("poller failed to start on b: "), "{error}");
    seconds(20).await;
    assert_eq!(api.get::<Snapshot>("snapshot").await.children[0].state, ChildState::Failing);
    let detail: ChildDetail = api.get(&format!("child?id={id}")).await;
    assert_eq!(
        (detail.child.state, detail.child.node.as_deref()),
        (ChildState::Failing, Some("b"))
    );
    assert!(detail.last_failure.unwrap().text.contains("wrong password"));

    let outcome = api.act(json!({"action": "terminate", "child": id})).await;
    assert_eq!(outcome.unwrap(), "terminated poller");
    converge(&a).await;
    assert_eq!(a.supervisor().count(), 0);
    let story = Api::of(&a).story(&format!("child={id}")).await;
    assert_eq!(story[..2], ["poller started on b", "poller was told to restart by olga"]);
    assert_eq!(story.last().unwrap(), "poller was told to end by olga");
}

#[tokio::test(start_paused = true)]
async fn name_and_group_lead_to_a_child_that_an_operator_moves() {
    let [a, _b, _c, d] = cluster(&Network::new(), &Arc::default()).await;
    for number in 0..3 {
        let cart = a.supervisor().ensure::<Counter>(format!("cart/{number}"), 5).await.unwrap();
        let process = cart.as_handle().process_id().unwrap();
        a.registry().register(format!("owner/{number}"), process.clone()).await.unwrap();
        a.groups().join("shelf", process.clone()).await.unwrap();
        a.groups().join(format!("row/{number}"), process).await.unwrap();
    }
    converge(&d).await;
    let api = Api::of(&d);

    let first: Groups = api.get("groups?prefix=row&limit=2").await;
    let rest: Groups = api.get(&format!("groups?prefix=row&after={}", first.next.unwrap())).await;
    assert_eq!((first.groups.len(), &*rest.groups[0].name, rest.next), (2, "row/2", None));
    let first: GroupMembers = api.get("group?name=shelf&limit=2").await;
    let after = String::from_iter(form_urlencoded::byte_serialize(first.next.unwrap().as_bytes()));
    let rest: GroupMembers = api.get(&format!("group?name=shelf&after={after}")).await;
    let members = first.members.into_iter().chain(rest.members);
    assert_eq!(BTreeSet::from_iter(members.filter_map(|it| it.child?.name)).len(), 3);

    let holder = api.get::<Names>("names?prefix=owner/1").await.names.remove(0);
    let id = holder.child.unwrap().id;
    let to = if holder.node == "a" { "b" } else { "a" };
    let unknown = api.act(json!({"action": "move", "child": id, "node": "x"})).await;
    assert_eq!(unknown.unwrap_err().code, ErrorCode::NotFound);
    api.act(json!({"action": "move", "child": id, "node": to})).await.unwrap();
    converge(&d).await;
    let detail: ChildDetail = api.get(&format!("child?id={id}")).await;
    assert_eq!((detail.child.node.as_deref(), detail.state), (Some(to), Some(json!({"total": 5}))));
    assert_eq!((detail.names, detail.groups.len()), (vec!["owner/1".to_owned()], 2));
    let moved = format!("cart/1 moved from {} to {to}, because of a request", holder.node);
    assert!(detail.events.last().unwrap().text.starts_with(&moved), "{:?}", detail.events);

    assert!(detail.sentences.last().unwrap().ends_with("because of a request to move."));

    api.act(json!({"action": "clear_move", "child": id})).await.unwrap();
    seconds(120).await;
    assert_eq!(
        api.get::<ChildDetail>(&format!("child?id={id}")).await.child.node,
        Some(holder.node)
    );

    for query in ["only=x", "entry=1", "after=1-2", "child=1", "limit=0"] {
        let error = api.send::<Events>(&format!("events?{query}"), None).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::BadRequest, "{query}");
    }
}
