//! What the history of an entity records, and what it leaves out.

use std::time::Duration;

use ordu::admin::history::{Action, Cause, Change, Entry, Event, Value};
use ordu::admin::{EntityAdmin, MethodCall};
use ordu::store::{MemoryStore, Store};
use ordu::test::Network;
use ordu::{Entity, Job, JobOutcome, JobResult, Log, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::harness::pass;

const MINUTE: Duration = Duration::from_secs(60);
const SECRET: &str = "4111-1111";

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: u64,
    card: String,
    text: String,
    notes: Log<String>,
}

#[ordu::entity(kind = "order", history = 20, redact = ["card"])]
impl Order {
    fn place(&mut self, cents: u64, #[ordu(redact)] card: String) {
        (self.cents, self.card) = (cents, card);
    }

    fn price(&self) -> u64 {
        self.cents
    }

    fn refuse(&mut self) -> Result<(), String> {
        self.cents = 0;
        Err("no".into())
    }

    pub(crate) fn describe(&mut self, text: String) {
        self.text = text;
    }

    fn note(&mut self, text: String) {
        self.notes.extend([text.clone(), text]);
    }

    fn tell(&self, other: String, cx: &mut Turn<Self>) {
        cx.send(cx.entity::<Self>(other).describe("told".into()));
        cx.set_timer("remind", MINUTE, cx.handle().describe("reminded".into()));
    }

    /// With no cents, the job fails until an operator acts.
    fn pay(&self, cx: &mut Turn<Self>) {
        let charge = cx.handle().charge(self.cents, self.card.clone());
        cx.start_job("charge", charge, cx.handle().charged());
    }

    #[ordu(job)]
    async fn charge(cents: u64, #[ordu(redact)] _card: String, job: &Job<Self>) -> JobResult<()> {
        job.step("invoice", |_| async { JobResult::<_>::Ok("invoice 1".to_owned()) }).await?;
        if job.attempt() <= 2 || cents == 0 { Err("the bank is busy".into()) } else { Ok(()) }
    }

    #[ordu(reply)]
    fn charged(&mut self, outcome: JobOutcome<()>) {
        self.text = format!("paid: {}", outcome == JobOutcome::Done(()));
    }
}

async fn start<E: Entity<Env = ()>>(store: &MemoryStore) -> (Node, EntityAdmin) {
    let node = Network::new().node("a").store(store.clone()).shards(2).entity::<E>(()).start();
    let node = node.await.unwrap();
    (node.clone(), node.admin().entities("order"))
}

async fn history(admin: &EntityAdmin, key: &str) -> Vec<Entry> {
    admin.history(key, None, 100).await.unwrap()
}

fn whole(value: impl Serialize) -> Value {
    Value::Whole(MethodCall::new("", &value).unwrap().arguments)
}

fn field(path: &str, old: Value, new: Value) -> Change {
    Change::Field { path: path.into(), old: Some(old), new: Some(new) }
}

fn turn(method: &str) -> Event {
    Event::Turn(method.into())
}

#[tokio::test(start_paused = true)]
async fn turn_records_its_arguments_and_changes_but_no_marked_value() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    let order = node.entity::<Order>("1");
    for _ in 0..2 {
        order.place(900, SECRET.into()).idempotency_key("cart 7").await.unwrap();
    }
    order.note("hi".into()).await.unwrap();
    let [placed, noted] = &history(&admin, "1").await[..] else { panic!("a retry is no turn") };
    assert_eq!(placed.event, turn("place"));
    assert_eq!(
        placed.cause,
        Cause::Caller { name: None, idempotency_key: Some("#1ba62758".into()) }
    );
    assert_eq!(placed.arguments, [("cents".into(), whole(900)), ("card".into(), Value::Redacted)]);
    let card = field("card", Value::Redacted, Value::Redacted);
    assert_eq!(placed.changes, [field("cents", whole(0), whole(900)), card]);
    let notes = Change::Collection { path: "notes".into(), written: 2, old_len: 0, new_len: 2 };
    assert_eq!(noted.changes, [notes]);
}

#[tokio::test(start_paused = true)]
async fn reads_refusals_and_idle_calls_crowd_nothing_out() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    let order = node.entity::<Order>("1");
    for _ in 0..30 {
        order.place(900, SECRET.into()).await.unwrap();
        order.price().await.unwrap();
        order.refuse().await.unwrap().unwrap_err();
    }
    assert_eq!(history(&admin, "1").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn messages_and_timers_name_their_causes() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    node.entity::<Order>("1").tell("2".into()).await.unwrap();
    sleep(2 * MINUTE).await;
    let [told, reminded] = &history(&admin, "1").await[..] else { panic!("two turns") };
    let name = |key: &str| ("order".to_owned(), key.as_bytes().into());
    let sent = Action::Sent { to: name("2"), method: "describe".into(), awaits_reply: false };
    assert!(matches!(&told.actions[..], [first, Action::SetTimer { .. }] if *first == sent));
    assert_eq!(reminded.cause, Cause::Timer("remind".into()));
    assert_eq!(history(&admin, "2").await[0].cause, Cause::Sender { entity: name("1"), job: None });
}

#[tokio::test(start_paused = true)]
async fn job_leaves_one_entry_with_its_attempts_steps_and_last_error() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    node.entity::<Order>("1").place(900, SECRET.into()).await.unwrap();
    node.entity::<Order>("1").pay().await.unwrap();
    let id = admin.read("1").await.unwrap().calls[0].job_id.unwrap();
    sleep(MINUTE).await;
    let [_, started, ended, outcome] = &history(&admin, "1").await[..] else { panic!("4 entries") };
    let [Action::StartedJob { arguments, .. }] = &started.actions[..] else { panic!("a job") };
    assert_eq!(arguments[1], ("card".into(), Value::Redacted));
    let Event::JobEnded(job) = &ended.event else { panic!("{ended:?}") };
    assert_eq!((job.id, job.attempts, &job.unfinished), (id, 3, &None));
    assert_eq!(job.last_error.as_deref(), Some("the bank is busy"));
    assert_eq!(job.steps[0].result, Some(Ok(whole("invoice 1"))));
    assert_eq!((&outcome.cause, &outcome.event), (&Cause::Job("charge".into()), &turn("charged")));
    assert_eq!(admin.steps(&"1".try_into().unwrap(), id).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn repairs_name_their_operator() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    let admin = admin.operator("olga");
    node.entity::<Order>("1").place(0, SECRET.into()).await.unwrap();
    node.entity::<Order>("1").pay().await.unwrap();
    sleep(MINUTE).await;
    let entity = admin.read("1").await.unwrap();
    let state = entity.state.unwrap();
    let mut new = state.value().to_vec();
    let at = new.windows(SECRET.len()).position(|bytes| bytes == SECRET.as_bytes()).unwrap();
    new[at] = b'5';
    admin.replace("1", state.tag(), &new).await.unwrap();
    admin.restart_call("1", &entity.calls[0].id).await.unwrap();
    sleep(MINUTE).await;
    admin.discard_call("1", &entity.calls[0].id).await.unwrap();
    sleep(MINUTE).await;

    let mut entries = history(&admin, "1").await;
    let olga = Cause::Operator { name: "olga".into(), idempotency_key: None };
    entries.retain(|entry| entry.cause == olga);
    let events = Vec::from_iter(entries.iter().map(|entry| &entry.event));
    let [Event::Edited, Event::Restarted(_), Event::Discarded(job)] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(job.name.as_deref(), Some("charge"));
    assert_eq!(entries[0].changes, [field("card", Value::Redacted, Value::Redacted)]);
}

#[tokio::test(start_paused = true)]
async fn history_is_bounded_and_goes_with_its_entity() {
    let store = MemoryStore::new();
    let (node, admin) = start::<Order>(&store).await;
    let order = node.entity::<Order>("1");
    // Each of these turns is close to the limit of a state.
    for letter in ('a'..='z').map(String::from) {
        order.describe(letter.repeat(2_000_000)).await.unwrap();
    }
    let entries = history(&admin, "1").await;
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.number)), Vec::from_iter(7..=26));
    assert!(matches!(entries[0].arguments[0].1, Value::Abbreviated { bytes: 2_000_005, .. }));
    let rows = async || {
        let all = store.export(None, usize::MAX).await.unwrap();
        all.into_iter().filter(|(id, _)| !id.is_record()).count()
    };
    assert_eq!(rows().await, 20);

    admin.delete("1").await.unwrap();
    assert_eq!(history(&admin, "1").await, []);
    order.describe("new".into()).await.unwrap();
    sleep(10 * MINUTE).await;
    assert_eq!((history(&admin, "1").await[0].number, rows().await), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn repair_of_a_deleted_entity_stays_out_of_its_next_life() {
    let (node, admin) = start::<Order>(&MemoryStore::new()).await;
    node.entity::<Order>("1").pay().await.unwrap();
    let job = admin.read("1").await.unwrap().calls.remove(0).id;
    admin.delete("1").await.unwrap();
    node.entity::<Order>("1").describe("new".into()).await.unwrap();
    assert_eq!(admin.discard_call("1", &job).await, Ok(true));
    sleep(MINUTE).await;
    assert_eq!(history(&admin, "1").await.len(), 1);
}

mod next_release {
    use super::*;

    /// Has dropped the card.
    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Cardless {
        cents: u64,
    }

    #[ordu::entity(kind = "order", history)]
    impl Cardless {
        #[ordu(removed = ["card"])]
        fn place(&mut self, cents: u64) {
            self.cents = cents;
        }
    }

    /// Has renamed the card, but not in `redact`.
    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Renamed {
        #[serde(alias = "card")]
        number: String,
    }

    #[ordu::entity(kind = "order", history, redact = ["card"])]
    impl Renamed {}

    /// Stores its card only if there is one.
    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        card: Option<String>,
    }

    #[ordu::entity(kind = "order", history, redact = ["card"])]
    impl Sparse {}
}

#[tokio::test(start_paused = true)]
async fn value_that_only_another_release_knows_is_left_out() {
    let store = MemoryStore::new();
    let (old, _) = start::<Order>(&store).await;
    old.entity::<Order>("1").place(1, SECRET.into()).await.unwrap();
    old.abort().await;
    let (node, admin) = start::<next_release::Cardless>(&store).await;
    node.entity::<Order>("1").place(2, SECRET.into()).await.unwrap();
    let state = admin.read("1").await.unwrap().state.unwrap();
    let mut new = state.value().to_vec();
    let at = new.windows(SECRET.len()).position(|bytes| bytes == SECRET.as_bytes()).unwrap();
    new[at..at + SECRET.len()].fill(b'x');
    admin.replace("1", state.tag(), &new).await.unwrap();
    let entries = history(&admin, "1").await;
    assert_eq!(
        entries[1].arguments,
        [("cents".into(), whole(2)), ("card".into(), Value::Redacted)]
    );
    assert_eq!(entries[2].changes, [field("card", Value::Redacted, Value::Redacted)]);
}

#[tokio::test(start_paused = true)]
async fn node_refuses_to_redact_a_name_that_is_not_stored() {
    let builder = || Network::new().node("a").store(MemoryStore::new());
    let error = builder().entity::<next_release::Renamed>(()).start().await.unwrap_err();
    let reason = std::error::Error::source(&error).unwrap().to_string();
    assert!(reason.contains(r#"stored as ["number"]"#), "{reason}");
    builder().entity::<next_release::Sparse>(()).start().await.unwrap();
}

mod customers {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Old {
        card: String,
        iban: String,
    }

    #[ordu::entity(kind = "order", history, redact = ["card", "iban"])]
    impl Old {
        pub(super) fn set(&mut self, #[ordu(redact)] number: String) {
            *self = Self { card: number.clone(), iban: number };
        }
    }

    /// Drops one secret, and keeps only the length of the other, under the same name.
    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct New {
        card: usize,
        visits: u64,
    }

    #[ordu::entity(kind = "order", history, version = 2)]
    impl New {
        pub(super) fn visit(&mut self) {
            self.visits += 1;
        }
    }

    impl ordu::Upgrade for New {
        type Previous = Old;

        fn upgrade(previous: Old) -> Self {
            Self { card: previous.card.len(), visits: 0 }
        }

        fn downgrade(&self) -> Option<Old> {
            None
        }
    }

    /// Skips its field while it is empty, and has a mark that names only its alias.
    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Aliased {
        #[serde(default, alias = "card", skip_serializing_if = "Option::is_none")]
        number: Option<String>,
    }

    #[ordu::entity(kind = "order", history, redact = ["card"])]
    impl Aliased {}

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Payout;

    #[ordu::entity(kind = "order", history)]
    impl Payout {
        pub(super) fn begin(&mut self, to: String, cx: &mut Turn<Self>) {
            cx.start_job("pay", cx.handle().pay(to, "1234".into()), None);
        }

        #[ordu(job)]
        async fn pay(to: String, #[ordu(redact)] pin: String, _job: &Job<Self>) -> JobResult<()> {
            if to == "alice" || pin.is_empty() { Err("no such account")? } else { Ok(()) }
        }
    }
}

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
}

#[tokio::test(start_paused = true)]
async fn secret_of_one_release_is_hidden_by_the_next() {
    let store = MemoryStore::new();
    let (old, _) = start::<customers::Old>(&store).await;
    old.entity::<customers::Old>("1").set(SECRET.into()).await.unwrap();
    old.abort().await;

    let shown = async |admin: &EntityAdmin| {
        let state = admin.read("1").await.unwrap().state.unwrap();
        assert!(has_secret(state.value()));
        let state = admin.clone().redacting().read("1").await.unwrap().state.unwrap();
        rmp_serde::from_slice::<serde_json::Value>(state.value()).unwrap().to_string()
    };
    let (cardless, admin) = start::<next_release::Cardless>(&store).await;
    assert_eq!(shown(&admin).await, r#"{"card":{"$redacted":null},"iban":{"$redacted":null}}"#);
    cardless.abort().await;
    let without_code =
        Network::new().node("a").store(store.clone()).shards(2).start().await.unwrap();
    assert_eq!(shown(&without_code.admin().entities("order")).await, r#"{"$redacted":null}"#);
    without_code.abort().await;

    let (node, admin) = start::<customers::New>(&store).await;
    assert_eq!(shown(&admin).await, format!(r#"{{"card":{},"visits":0}}"#, SECRET.len()));
    node.entity::<customers::New>("1").visit().await.unwrap();
    let entries = history(&admin, "1").await;
    assert_eq!(entries[1].changes, [field("visits", whole(0), whole(1))]);
    assert!(!has_secret(&rmp_serde::to_vec(&entries).unwrap()));
}

#[tokio::test(start_paused = true)]
async fn mark_that_names_the_alias_of_a_skipped_field_is_refused() {
    let builder = Network::new().node("a").store(MemoryStore::new());
    let error = builder.entity::<customers::Aliased>(()).start().await.unwrap_err();
    let reason = std::error::Error::source(&error).unwrap().to_string();
    assert!(reason.contains(r#"stored as ["number"]"#), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn history_has_the_arguments_of_a_correction() {
    let (node, admin) = start::<customers::Payout>(&MemoryStore::new()).await;
    node.entity::<customers::Payout>("7").begin("alice".into()).await.unwrap();
    pass(2).await;
    let job = admin.read("7").await.unwrap().calls.remove(0);
    let arguments = serde_json::json!({"pin": SECRET, "to": "oscar"});
    let arguments = rmp_serde::to_vec(&arguments).unwrap().into();
    assert_eq!(admin.correct_call("7", &job.id, arguments).await, Ok(true));
    pass(5).await;

    let entries = history(&admin, "7").await;
    let entry = entries.iter().find(|entry| matches!(entry.event, Event::Corrected(_))).unwrap();
    assert_eq!(entry.arguments, [("pin".into(), Value::Redacted), ("to".into(), whole("oscar"))]);
}
