//! A `Read` token finds no marked secret on any route, and an operator finds each.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu::collections::{Log, Map};
use ordu::store::MemoryStore;
use ordu::{FinishedSteps, Job, JobError, JobOutcome, JobResult, Redacted, Turn};
use ordu_console::model::{Entity, Imported};
use ordu_console::{AccessLevel, Console};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncBufReadExt;

use crate::cluster::{TIMEOUT, builder, serve, started, wait_until};
use crate::http::Http;

const SUPPORT: &str = "Authorization: Bearer token-of-support";
const OPERATOR: &str = "Authorization: Bearer token-of-olga-123";

/// Each place has a secret of its own, so that a failure names it.
const PLACES: [&str; 12] = [
    "field",
    "nested",
    "marked-map",
    "marked-log",
    "entry",
    "log-entry",
    "timer",
    "message",
    "job",
    "step",
    "write",
    "undo",
];

fn secret(place: &str) -> String {
    format!("s3cr3t-{place}!")
}

#[derive(Default, Serialize, Deserialize)]
struct Vault {
    owner: String,
    card: String,
    tokens: Vec<Redacted<String>>,
    old_cards: Map<String, String>,
    card_changes: Log<String>,
    keys: Map<u8, Redacted<String>>,
    logins: Log<Redacted<String>>,
}

#[ordu::entity(kind = "vault", history, redact = ["card", "old_cards", "card_changes"])]
impl Vault {
    async fn fill(&mut self, #[ordu(redact)] card: String, cx: &mut Turn<Self>) {
        (self.owner, self.card) = ("ann".into(), card);
        self.tokens.push(Redacted(secret("nested")));
        self.old_cards.insert(secret("marked-map"), secret("marked-map")).await;
        self.card_changes.append(secret("marked-log"));
        self.keys.insert(1, Redacted(secret("entry"))).await;
        self.logins.append(Redacted(secret("log-entry")));
        cx.set_timer("renew", Duration::from_secs(3_600), cx.handle().renew(secret("timer"), 7));
        cx.send(cx.entity::<Self>("paused").renew(secret("message"), 7));
        cx.start_job("kept", cx.handle().sign(secret("job")), None);
        cx.start_job("doubtful", cx.handle().hedge(), cx.handle().hedged());
    }

    fn renew(&mut self, #[ordu(redact)] card: String, months: u8) {
        self.card = format!("{card}{months}");
    }

    fn issue(&mut self) -> Redacted<String> {
        Redacted(secret("write"))
    }

    #[ordu(job)]
    async fn sign(#[ordu(redact)] pin: String, job: &Job<Self>) -> JobResult<(), Redacted<String>> {
        job.step("log in", async |_| {
            JobResult::<_, Redacted<String>>::Ok(Redacted(secret("step")))
        })
        .await?;
        job.entity::<Self>("issuer").issue().step("issue").await?;
        Err(JobError::Final(Redacted(pin)))
    }

    #[ordu(job)]
    async fn hedge(job: &Job<Self>) -> JobResult<()> {
        job.step("log in", async |_| Ok(Redacted(secret("undo")))).await?;
        let hangs = job.step("hang", |_| std::future::pending::<JobResult<()>>());
        futures_util::FutureExt::now_or_never(hangs);
        Err(JobError::Final("too slow".into()))
    }

    #[ordu(reply)]
    fn hedged(&mut self, outcome: JobOutcome<()>, cx: &mut Turn<Self>) {
        let JobOutcome::InDoubt { steps, .. } = outcome else { panic!("a step was dropped") };
        cx.start_job("undo", cx.handle().undo(steps), None);
    }

    #[ordu(job)]
    async fn undo(steps: FinishedSteps, _job: &Job<Self>) -> JobResult<()> {
        Err(JobError::Final(format!("{steps:?} cannot be undone")))
    }
}

/// Returns the answers of all routes that a `Read` token may use.
async fn read_everything(http: &Http, token: &str) -> String {
    let get = async |route: &str| http.send("GET", route, &[token], "").await;
    let mut routes = Vec::from_iter(
        [
            "metrics",
            "api/snapshot",
            "api/overview",
            "api/health",
            "api/names",
            "api/plan",
            "api/kinds?fresh=true",
            "api/find?key=1",
            "api/backlog?kind=vault",
            "api/list?kind=vault",
            "api/export?kind=vault",
            "api/export?kind=vault&where=owner%3Dann",
        ]
        .map(String::from),
    );
    for key in ["1", "paused"] {
        let entity = format!("kind=vault&key={key}");
        routes.extend(["entity", "state", "history"].map(|route| format!("api/{route}?{entity}")));
        let calls = get(&format!("api/entity?{entity}")).await.json::<Entity>().calls;
        routes.extend(calls.iter().map(|call| format!("api/steps?{entity}&id={}", call.id)));
    }
    for path in ["old_cards", "card_changes", "keys", "logins", "$history"] {
        routes.push(format!("api/rows?kind=vault&key=1&path={path}"));
    }
    let mut all = String::new();
    for route in routes {
        all += &get(&route).await.body;
    }
    let follow = |path| format!("api/follow?kind=vault&key=1&path={path}");
    for route in ["api/stream".to_owned(), follow("logins"), follow("card_changes")] {
        let (_, mut reader) = http.open("GET", &route, &[token], "").await;
        let start = all.len();
        while !all[start..].contains('{') {
            assert_ne!(reader.read_line(&mut all).await.expect("the stream is text"), 0, "{route}");
        }
    }
    all
}

/// Returns the places whose secrets are in `text`, also as hexadecimal bytes.
fn leaks(text: &str) -> BTreeSet<&'static str> {
    let hex = |place| String::from_iter(secret(place).bytes().map(|byte| format!("{byte:02x}")));
    let places = PLACES.into_iter().chain(["key"]);
    places.filter(|place| text.contains(&secret(place)) || text.contains(&hex(place))).collect()
}

#[tokio::test]
async fn support_gets_no_secret_from_any_route() {
    let node = started(builder("a").store(MemoryStore::new()).shards(2).entity::<Vault>(())).await;
    let console = Console::new(node.clone())
        .token("olga", AccessLevel::Operator, "token-of-olga-123")
        .token("sam", AccessLevel::Read, "token-of-support");
    let http = serve(console).await;
    let admin = node.admin().entities("vault").timeout(TIMEOUT);
    admin.pause("paused").await.unwrap();
    let fill = node.entity::<Vault>("1").fill(secret("field")).idempotency_key(secret("key"));
    fill.timeout(TIMEOUT).await.unwrap();
    wait_until("the ends of the three jobs", async || {
        let entries = admin.history("1", None, 100).await.unwrap();
        entries.len() == 5
    })
    .await;

    assert_eq!(leaks(&read_everything(&http, OPERATOR).await), BTreeSet::from(PLACES));
    let shown = read_everything(&http, SUPPORT).await;
    assert_eq!(leaks(&shown), BTreeSet::new());
    for harmless in [r#""owner":"ann""#, r#""months":7"#, "log in"] {
        assert!(shown.contains(harmless), "{harmless}");
    }

    // A filter would answer guesses, and so would the hash of the state.
    let get = async |route: &str| http.send("GET", route, &[SUPPORT], "").await;
    let guess = format!("kind=vault&where=card%3D{}", secret("field"));
    assert_eq!(get(&format!("api/list?{guess}")).await.error(), "400 bad_request");
    assert!(!get(&format!("api/export?{guess}")).await.body.contains("\"entity\""));
    let guess = format!("api/list?kind=vault&where=tokens.0.$redact%3D{}", secret("nested"));
    assert!(get(&guess).await.body.contains(r#""entities":[]"#));
    let entity = get("api/entity?kind=vault&key=1").await.json::<Entity>();
    assert_eq!(entity.tag.as_deref(), Some("0000000000000000"));

    // Such an export must not pass for a backup.
    let state = get("api/state?kind=vault&key=1").await.json::<serde_json::Value>();
    let line = serde_json::json!({"entity": {"key": "2", "state": state}}).to_string();
    let imported = http
        .send(
            "POST",
            "api/import?kind=vault",
            &[OPERATOR, "Content-Type: application/x-ndjson"],
            &line,
        )
        .await;
    assert_eq!(imported.status, 422);
    let failures = serde_json::from_str::<Imported>(&imported.body).unwrap().failures;
    assert!(failures[0].1.contains("`Operator` token"), "{failures:?}");
}
