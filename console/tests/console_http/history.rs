//! Histories, lists and repair runs, as support uses them in a terminal.

use ordu::Turn;
use ordu::store::MemoryStore;
use ordu_console::model::Snapshot;
use ordu_console::{AccessLevel, Console};
use serde::{Deserialize, Serialize};

use crate::cli::{Cli, file_with};
use crate::cluster::{builder, serve, started};
use crate::http::Http;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    owner: String,
    iban: String,
    cents: u64,
}

#[ordu::entity(kind = "account", history = 5, redact = ["iban"])]
impl Account {
    #[ordu(expose)]
    fn open(&mut self, owner: String, #[ordu(redact)] iban: String, cents: u64) {
        *self = Self { owner, iban, cents };
    }

    pub(crate) fn charge_fee(&mut self, cents: u64, _cx: &mut Turn<Self>) -> Result<(), String> {
        self.cents = self.cents.checked_sub(cents).ok_or("insufficient funds")?;
        Ok(())
    }
}

/// Returns the command lines of an operator and of support. The web tier has opened 3 accounts.
async fn bank() -> (Cli, Cli) {
    let node = builder("a").store(MemoryStore::new()).shards(2).entity::<Account>(());
    let tokens = ["token-of-the-web", "token-of-olga-123", "token-of-support"];
    let console = Console::new(started(node).await)
        .token("web", AccessLevel::Call, tokens[0])
        .token("olga", AccessLevel::Operator, tokens[1])
        .token("sam", AccessLevel::Read, tokens[2]);
    let url = serve(console).await.url;
    let [web, operator, support] = tokens.map(|token| Cli { url: url.clone(), token });
    for (key, owner, cents) in [(1, "ann", 100), (2, "ann", 5), (3, "bob", 100)] {
        let arguments = format!(r#"{{"owner":"{owner}","iban":"DE{key}7","cents":{cents}}}"#);
        web.text(&format!("call account {key} open {arguments}")).await;
    }
    let (status, _, errors) = web.run(r#"call account 1 charge_fee {"cents":1}"#).await;
    assert!(status == 3 && errors.contains("#[ordu(expose)]"), "{errors}");
    (operator, support)
}

#[tokio::test]
async fn history_names_each_token_and_leaves_out_marked_values() {
    let (operator, support) = bank().await;
    let fee = r#"call account 1 charge_fee {"cents":10}"#;
    operator.text(fee).await;
    let text = support.text("history account 1").await;
    for part in [
        r#"open(owner: "ann", iban: (redacted), cents: 100)  <- caller web"#,
        "iban: (redacted) -> (redacted)",
        "charge_fee(cents: 10)  <- operator olga\n    cents: 100 -> 90\n",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(!support.text("history account 1 --json").await.contains("DE17"));
    assert!(support.text("entity account 1").await.contains("cents: 100 -> 90"));

    for _ in 0..4 {
        operator.text(fee).await;
    }
    let (_, text, notice) = support.run("history account 1").await;
    assert!(!text.contains("open(") && notice.contains("no longer kept"), "{text} {notice}");
    assert_eq!(support.run("history account 9").await.0, 4);
}

#[tokio::test]
async fn list_filters_by_fields_and_refuses_a_misspelt_one() {
    let (_, support) = bank().await;
    let table = support.text("list account --where owner=ann").await;
    assert!(table.lines().count() == 3 && table.contains("owner") && !table.contains("bob"));
    assert_eq!(support.text("keys account --where owner=ann --where cents!=5").await, "1\n");
    let (status, keys, notice) = support.run("keys account --where owner!=Ann").await;
    assert!(status == 0 && keys.len() == 6 && notice.contains("has owner=Ann"), "{notice}");
    assert_eq!(support.text("keys account --changed-before 1h").await, "");
    let (status, _, errors) = support.run("list account --where ownr=ann").await;
    assert!(status == 2 && errors.contains(r#"field "ownr""#), "{errors}");
}

#[tokio::test]
async fn run_reports_each_failure_and_resumes_without_repeating_a_call() {
    let (operator, support) = bank().await;
    let repair = r#"repair account charge_fee {"cents":10} --where owner=ann"#;
    assert_eq!(support.run(repair).await.0, 3);
    let preview = operator.text(repair).await;
    let repair = format!("{repair} --run {}", preview.split_whitespace().last().unwrap());
    assert_eq!(support.text("keys account --where cents=90").await, "");
    for _ in 0..2 {
        let (status, output, errors) = operator.run(&repair).await;
        assert_eq!((status, &*output), (1, "1 succeeded, 1 failed\n"));
        assert!(errors.contains("2: ") && errors.contains("insufficient funds"), "{errors}");
        assert_eq!(support.text("keys account --where cents=90").await, "1\n");
    }

    let snapshot = Http { url: operator.url.clone() };
    let snapshot =
        snapshot.send("GET", "api/snapshot", &["Authorization: Bearer token-of-support"], "").await;
    let events = snapshot.json::<Snapshot>().events;
    let texts = Vec::from_iter(
        events.iter().filter(|event| event.kind == "action").map(|event| &event.text),
    );
    assert!(
        texts.len() == 1 && texts[0].contains("calls of account in olga's repair run"),
        "{texts:?}"
    );

    // One bad line stops the run before its first call.
    let calls = r#"{"key":"1","arguments":{"cents":1}}
        {"key":"3","arguments":{"cents":"one"}}"#;
    let calls = file_with(calls);
    let preview = operator.text(r#"repair account charge_fee {"cents":1}"#).await;
    let name = preview.split_whitespace().last().unwrap();
    let mixed = format!("repair account charge_fee --calls {} --run {name}", calls.display());
    assert_eq!(operator.run(&mixed).await.0, 2);
    let mistyped = repair.replace("charge_fee@", "charge-fee@");
    assert!(operator.run(&mistyped).await.2.contains("copy it exactly"));
    assert_eq!(support.text("keys account --where cents=90").await, "1\n");
}
