//! The routes of entities, as curl uses them.

use ordu::store::MemoryStore;
use ordu_console::model::{
    CallState, Entity, Health, Imported, Kind, Line, Severity, Snapshot, Subject,
};
use ordu_console::{AccessLevel, Console};
use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt;

use crate::cluster::{TIMEOUT, builder, serve, started, wait_until};
use crate::http::{Http, JSON, Response};
use crate::rooms::{Room, hotel};

const ROOM: &str = "kind=room&key=1";

async fn post(http: &Http, route: &str, body: &str) -> Response {
    http.send("POST", &format!("api/{route}"), &[JSON], body).await
}

async fn import(http: &Http, lines: &str) -> Response {
    http.send("POST", "api/import?kind=room", &["Content-Type: application/x-ndjson"], lines).await
}

async fn export(http: &Http) -> String {
    http.get("api/export?kind=room").await.body
}

async fn show(http: &Http) -> Entity {
    http.get(&format!("api/entity?{ROOM}")).await.json()
}

#[tokio::test]
async fn reading_calling_and_changing_need_their_own_access() {
    let (node, all) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    let before = export(&all).await;
    let console = Console::new(node);
    let none = serve(console.clone()).await;
    let reader = serve(console.clone().without_token(AccessLevel::Read)).await;
    let caller = serve(console.without_token(AccessLevel::Call)).await;

    let of_kind = ["list", "backlog", "export"].map(|route| format!("{route}?kind=room"));
    let of_entity = ["entity?", "history?", "state?", "rows?path=diary&", "follow?path=diary&"];
    let of_entity = of_entity.map(|route| format!("{route}{ROOM}"));
    for route in of_kind.into_iter().chain(of_entity).chain(["find?key=1".into()]) {
        let path = format!("api/{route}");
        assert_eq!(reader.open("GET", &path, &[], "").await.0.status, 200, "{path}");
        assert_eq!(none.get(&path).await.error(), "403 forbidden", "{path}");
        assert_eq!(caller.get(&path).await.error(), "403 forbidden", "{path}");
    }
    let Entity { state, tag, .. } = show(&all).await;
    for (route, body) in [
        (format!("state?{ROOM}&tag={}", tag.unwrap()), &*state.to_string().replace("Ada", "Eve")),
        (format!("call?{ROOM}&method=book"), r#"{"guest":"Eve"}"#),
        (format!("repair?{ROOM}"), r#""delete""#),
        ("delete-kind?kind=old".into(), r#"{"confirm":"old"}"#),
        ("import?kind=room".into(), ""),
    ] {
        assert_eq!(post(&none, &route, body).await.error(), "403 forbidden", "{route}");
        assert_eq!(post(&reader, &route, body).await.error(), "403 forbidden", "{route}");
    }
    assert_eq!(export(&all).await, before);

    let call = format!("call?{ROOM}&method=guest");
    assert_eq!(post(&all, &call, "{}").await.json::<Value>()["reply"], "Ada");
    assert_eq!(post(&caller, &call, "{}").await.json::<Value>()["reply"], "Ada");
    for hidden in ["book", "leave", "clean", "cleaned", "$versions", "diary", "unknown"] {
        let refused = post(&caller, &format!("call?{ROOM}&method={hidden}"), "{}").await;
        assert_eq!(refused.error(), "403 forbidden", "{hidden}");
    }
    for hidden in ["private_diary", "guest"] {
        let refused = post(&caller, &format!("subscribe?{ROOM}&method={hidden}"), "{}").await;
        assert_eq!(refused.error(), "403 forbidden", "{hidden}");
    }
    post(&all, &format!("pause-calls?{ROOM}"), "{}").await.json::<Value>();
    for (http, path, has_keys) in
        [(&reader, "kinds", true), (&none, "kinds", false), (&none, "snapshot", false)]
    {
        let body = http.get(&format!("api/{path}")).await.body;
        assert_eq!(body.contains(r#"[["1","#), has_keys);
        assert_eq!(body.contains(r#""paused":["1"]"#), has_keys);
    }
}

#[tokio::test]
async fn golden_export_is_imported_and_written_again() {
    let golden = include_str!("../golden/export-1.jsonl");
    let (_node, http) = hotel(&MemoryStore::new()).await;
    let later = import(&http, &golden.replace(r#""format":1"#, r#""format":2"#)).await;
    assert!(later.body.contains("unknown format 2; upgrade Ordu"), "{later:?}");

    assert_eq!(import(&http, golden).await.json::<Imported>().created, 1);
    assert_eq!(Vec::from_iter(export(&http).await.lines()), Vec::from_iter(golden.lines()));
}

/// These lines have the fields that the golden export lacks.
#[test]
fn golden_lines_keep_their_fields() {
    for text in include_str!("../golden/lines-1.jsonl").lines() {
        let line: Line = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&line).unwrap(), text);
    }
}

#[tokio::test]
async fn import_checks_timers_fields_and_the_number_of_entities() {
    let (node, all) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    let before = export(&all).await;
    let changer = serve(Console::new(node).without_token(AccessLevel::Operator)).await;
    let second = before.replace(r#""key":"1""#, r#""key":"2""#);
    assert!(import(&changer, &second).await.body.contains("allow_private_timers"));
    let misspelt = second.replace(r#""method":"leave""#, r#""method":"leaf""#);
    assert!(import(&all, &misspelt).await.body.contains("leaf"));
    let misspelt = second.replace(r#""guest""#, r#""gust":0,"guest""#);
    assert!(import(&all, &misspelt).await.body.contains("no field `gust`"));
    let shortened = before.replace(r#""entities":1"#, r#""entities":2"#);
    assert!(import(&all, &shortened).await.body.contains("entities are missing"));
    assert_eq!(export(&all).await, before);
}

#[tokio::test]
async fn bad_changes_say_what_is_wrong_and_change_nothing() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    let before = export(&http).await;
    let Entity { state, tag, .. } = show(&http).await;
    let state = state.to_string();
    let edit = &*format!("state?tag={}&", tag.unwrap());
    for (route, body, status, text) in [
        (edit, &state[..9], 400, "column 9"),
        (edit, &state.replace("\"Ada\"", "7"), 400, "guest: invalid type"),
        (edit, &state.replacen('{', r#"{"len":0,"#, 1), 400, "no field `len`"),
        (edit, &state.replace(r#""len":0"#, r#""len":1"#), 400, "a map or a log"),
        (edit, &"[".repeat(1_000), 400, "recursion"),
        ("state?tag=0&", &state, 412, "has changed"),
        ("state?", &state, 400, "`tag`"),
        ("call?method=leave&", "{}", 404, "no public method"),
        ("call?method=cleaned&", "{}", 404, "no public method"),
        ("call?method=$versions&", "{}", 404, "no public method"),
        ("call?method=book&", "{}", 400, "missing field `guest`"),
        ("call?method=guest&", r#"{"of":1}"#, 400, "no parameter `of`"),
        ("call?method=guest&idempotency_key=&", "{}", 400, "or the run is empty"),
        ("call?method=flood&", "{}", 409, "under water"),
        ("repair?", r#"{"restart_call":"03"}"#, 404, "no stored call 03"),
        ("repair?", r#"{"discard_call":"zz"}"#, 404, "no stored call zz"),
        ("repair?", r#""burn""#, 400, "restart_call"),
        ("correct-call?id=zz&", "{}", 404, "no stored call zz"),
        ("correct-call?", "{}", 400, "`id`"),
        ("pause-calls?", r#"{"kind":"room"}"#, 400, "unknown field"),
    ] {
        let response = post(&http, &format!("{route}{ROOM}"), body).await;
        assert!(response.status == status && response.body.contains(text), "{body}: {response:?}");
    }
    let deletion = post(&http, "delete-kind?kind=room", r#"{"confirm":"room"}"#).await;
    assert_eq!(deletion.error(), "409 refused");
    assert_eq!(export(&http).await, before);
    assert!(node.health().await.problems.is_empty());

    post(&http, &format!("{edit}{ROOM}"), &state.replace("Ada", "Eve")).await.json::<Value>();
    assert_eq!(export(&http).await, before.replace("Ada", "Eve"));
}

#[tokio::test]
async fn import_that_is_cut_anywhere_fails_and_a_retry_completes_it() {
    let (node, source) = hotel(&MemoryStore::new()).await;
    for key in [&b"1"[..], b"\xff\n", b"$hex:31"] {
        let room = node.entity::<Room>(key);
        room.book("Ada".into()).timeout(TIMEOUT).await.unwrap();
        room.write("x".repeat(100_000), 4).timeout(TIMEOUT).await.unwrap();
        room.stock("tea".into()).timeout(TIMEOUT).await.unwrap();
    }
    let lines = export(&source).await;
    assert!(lines.contains(r#"{"entry":{"path":"/bar","key":["tea",2],"value":6}}"#));
    let (_node, target) = hotel(&MemoryStore::new()).await;
    for (end, _) in lines.trim_end().match_indices('\n') {
        assert_eq!(import(&target, &lines[..end + 5]).await.error(), "400 bad_request");
        assert!(import(&target, &lines[..end]).await.body.contains("cut off"));
    }
    let Imported { created, existing, .. } = import(&target, &lines).await.json();
    assert_eq!([created, existing], [1, 2]);
    assert!(export(&target).await == lines);
}

#[tokio::test]
async fn import_names_each_refused_entity_and_takes_the_others() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    node.entity::<Room>("1").order_cleaning().timeout(TIMEOUT).await.unwrap();
    let state = show(&http).await.state;
    let lines = [
        export(&http).await,
        json!({"entity": {"key": "2", "state": {"guest": 7}}}).to_string(),
        json!({"entity": {"key": "3", "state": state}}).to_string(),
    ];
    let response = import(&http, &lines.join("\n")).await;
    let Imported { created, failures, .. } = serde_json::from_str(&response.body).unwrap();
    assert_eq!((response.status, created), (422, 1));
    assert!(failures[0].1.contains("its jobs") && failures[1].1.contains("guest"), "{failures:?}");
}

#[tokio::test]
async fn subscriber_gets_each_entry_and_learns_of_a_deletion() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    let room = node.entity::<Room>("1");
    room.write("old".into(), 20).timeout(TIMEOUT).await.unwrap();
    let (_, reader) = http.open("GET", &format!("api/follow?{ROOM}&path=diary"), &[], "").await;
    let mut lines = reader.lines();
    let mut next = async || loop {
        if let Ok(line) = lines.next_line().await.unwrap().unwrap().parse::<Value>() {
            return line;
        }
    };
    room.write("new".into(), 1_100).timeout(TIMEOUT).await.unwrap();
    for number in 11..=1_120 {
        assert_eq!(next().await["entry"]["key"], number);
    }
    post(&http, &format!("repair?{ROOM}"), r#""delete""#).await.json::<Value>();
    assert_eq!(next().await["error"]["code"], "not_found");
}

#[tokio::test]
async fn node_without_entities_shows_the_errors_and_the_numbers_of_the_others() {
    let (a, _) = hotel(&MemoryStore::new()).await;
    let b = started(builder("b").seeds([a.local_addr()])).await;
    let http = serve(Console::new(b.clone()).without_token(AccessLevel::Read)).await;
    b.entity::<Room>("1").flood().timeout(TIMEOUT).send().await.unwrap();
    let has_error = |health: Health| {
        health.problems.first().is_some_and(|problem| {
            problem.severity == Severity::Error && problem.text.starts_with("on a: ")
        })
    };
    wait_until("the health", async || has_error(http.get("api/health").await.json())).await;
    let headline = async || has_error(http.get("api/overview").await.json::<Snapshot>().health);
    wait_until("the headline", headline).await;
    let kinds: Vec<Kind> = http.get("api/kinds").await.json();
    assert_eq!(
        kinds[0].failing,
        [("1".into(), "message `flood` from outside: the room is under water".into())]
    );
    assert_eq!(kinds[0].stuck[0].trouble, "failing");
    let alert = http.get("api/health").await.json::<Health>().problems.remove(0);
    assert_eq!(alert.title, "Stored calls are stuck");
    assert_eq!(alert.subject, Some(Subject::Entity(kinds[0].stuck[0].entity.clone())));
    let monitor = serve(Console::new(b)).await;
    let hidden = monitor.get("api/kinds").await.json::<Vec<Kind>>().remove(0);
    assert!(hidden.stuck.is_empty() && hidden.has_unlisted_calls);
}

#[tokio::test]
async fn export_has_all_timers_of_an_entity() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    let timer = |number: u32| {
        json!({
            "name": format!("{number:04}"), "method": "leave", "arguments": {},
            "due_ms": 32_000_000_000_000_u64, "ignores_error": true,
        })
    };
    let timers = Value::from_iter((0..1_200).map(timer));
    let line = json!({"entity": {"key": "1", "state": show(&http).await.state, "timers": timers}});
    let (_node, target) = hotel(&MemoryStore::new()).await;
    assert_eq!(import(&target, &line.to_string()).await.json::<Imported>().created, 1);
    assert!(show(&target).await.has_more_calls);
    let exported: Value = export(&target).await.lines().nth(1).unwrap().parse().unwrap();
    assert!(exported["entity"]["timers"] == timers);
}

#[tokio::test]
async fn pause_of_an_entity_a_kind_or_all_holds_a_message_back() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    for scope in ["key=1", "kind=room&key=", "kind="] {
        assert_eq!(
            post(&http, &format!("pause-calls?{scope}"), "{}").await.error(),
            "400 bad_request"
        );
    }
    for scope in [ROOM, "kind=room", ""] {
        post(&http, &format!("pause-calls?{scope}"), "{}").await.json::<Value>();
        node.entity::<Room>("1").write("hi".into(), 1).timeout(TIMEOUT).send().await.unwrap();
        wait_until("the pause", async || show(&http).await.calls[0].state == CallState::Paused)
            .await;
        if scope != ROOM {
            assert_eq!(
                post(&http, &format!("resume-calls?{ROOM}"), "{}").await.error(),
                "409 refused"
            );
        }
        post(&http, &format!("resume-calls?{scope}"), "{}").await.json::<Value>();
        wait_until("the message", async || show(&http).await.calls.is_empty()).await;
    }
    assert_eq!(show(&http).await.collections[0].entries, 3);
}

#[tokio::test]
async fn deletion_names_the_message_that_blocks_it() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    node.entity::<Room>("1").book("Ada".into()).timeout(TIMEOUT).await.unwrap();
    node.entity::<Room>("1").flood().timeout(TIMEOUT).send().await.unwrap();
    wait_until("the failure", async || show(&http).await.calls[0].last_error.is_some()).await;
    let id = &show(&http).await.calls[0].id;
    let repair = format!("repair?{ROOM}");
    let blocked = post(&http, &repair, r#""delete""#).await;
    assert!(blocked.status == 409 && blocked.body.contains(id), "{blocked:?}");
    post(&http, &repair, &json!({"discard_call": id}).to_string()).await.json::<Value>();
    post(&http, &repair, r#""delete""#).await.json::<Value>();
}

#[tokio::test]
async fn caller_follows_an_exposed_log_and_resumes_after_a_position() {
    let (node, _) = hotel(&MemoryStore::new()).await;
    let caller = serve(Console::new(node.clone()).without_token(AccessLevel::Call)).await;
    let mut after = String::new();
    for text in ["first", "second"] {
        let route = format!("api/subscribe?{ROOM}&method=diary&after={after}");
        let (response, reader) = caller.open("POST", &route, &[JSON], "{}").await;
        assert_eq!(response.status, 200);
        node.entity::<Room>("1").write(text.into(), 1).timeout(TIMEOUT).await.unwrap();
        let mut lines = reader.lines();
        let item = loop {
            if let Ok(mut line) = lines.next_line().await.unwrap().unwrap().parse::<Value>() {
                break line["item"].take();
            }
        };
        assert_eq!(item["value"], text);
        after = item["position"].as_str().unwrap().to_owned();
    }
}

/// Has the same number in its state and in its map.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Meter {
    reading: u64,
    copy: ordu::Map<u8, u64>,
}

#[ordu::entity(kind = "room")]
impl Meter {
    async fn tick(&mut self) {
        self.reading += 1;
        self.copy.insert(0, self.reading).await;
    }
}

#[tokio::test]
async fn export_never_mixes_a_state_with_later_entries() {
    let network = ordu::test::Network::new();
    // With this delay, a turn commits between any two reads of the export.
    let delay = || Some(ordu::store::Fault::Delay(std::time::Duration::from_millis(5)));
    let store = MemoryStore::new().with_faults(network.runtime(), delay);
    let node = network.node("a").store(store).shards(1).entity::<Meter>(()).start().await.unwrap();
    let meter = node.entity::<Meter>("1");
    meter.tick().timeout(TIMEOUT).await.unwrap();
    for meter in vec![meter; 4] {
        tokio::spawn(async move { while meter.tick().timeout(TIMEOUT).await.is_ok() {} });
    }
    let http = crate::rooms::operator_console(node).await;
    for _ in 0..3 {
        let text = export(&http).await;
        let lines: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        if lines[1]["failure"].is_null() {
            assert_eq!(
                lines[1]["entity"]["state"]["reading"].as_u64().unwrap(),
                lines[2]["entry"]["value"]
            );
        }
    }
}
