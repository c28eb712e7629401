//! A value that would read back as another one is refused wherever it would be stored.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use ordu::error::RollbackCause;
use ordu::{JobOutcome, JobResult, Log, Map, Turn, Upgrade};
use serde::{Deserialize, Serialize};

use crate::harness::pass;
use crate::upgrades::pages::{Deploys, cause};

/// The first variant also accepts the second one.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Payment {
    Cash { cents: u64 },
    Card { cents: u64, card: u64 },
}

const CARD: Payment = Payment::Card { cents: 1, card: 4_111 };

#[derive(Default, Serialize, Deserialize)]
struct Register {
    last: Option<Payment>,
    entries: Map<u8, Payment>,
    log: Log<Payment>,
    outcome: String,
}

#[ordu::entity(kind = "register")]
impl Register {
    async fn store(&mut self, place: String, cx: &mut Turn<Self>) -> Option<Payment> {
        let own = cx.handle();
        match place.as_str() {
            "state" => self.last = Some(CARD),
            "entry" => _ = self.entries.insert(0, CARD).await,
            "log" => _ = self.log.append(CARD),
            "message" => cx.send(own.pay(CARD)),
            "timer" => cx.set_timer("pay", Duration::ZERO, own.pay(CARD)),
            "job" => cx.start_job("job", own.charge(Some(CARD)), own.charged(None)),
            "reply method" => cx.start_job("job", own.charge(None), own.charged(Some(CARD))),
            "outcome" => cx.start_job("job", own.charge(None), own.charged(None)),
            _ => return Some(CARD),
        }
        None
    }

    fn pay(&mut self, payment: Payment) {
        self.last = Some(payment);
    }

    #[ordu(job)]
    async fn charge(_payment: Option<Payment>) -> JobResult<Payment> {
        Ok(CARD)
    }

    #[ordu(reply)]
    fn charged(&mut self, _payment: Option<Payment>, outcome: JobOutcome<Payment>) {
        self.outcome = format!("{outcome:?}");
    }

    fn outcome(&self) -> String {
        self.outcome.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn value_that_reads_back_differently_is_never_stored() {
    let mut deploys = Deploys::new();
    let register = deploys.next::<Register>().await.entity::<Register>("1");
    for place in ["state", "entry", "log", "message", "timer", "job", "reply method", "reply"] {
        let text = cause(register.store(place.into()).await).to_string();
        assert!(text.contains("card`"), "{place}: {text}");
    }
    assert!(register.pay(CARD).send().await.unwrap_err().to_string().contains("`payment.card`"));
    register.store("outcome".into()).await.unwrap();
    pass(1).await;
    let outcome = register.outcome().await.unwrap();
    assert!(outcome.starts_with("InDoubt") && outcome.contains("card`"), "{outcome}");
}

#[derive(Default, Serialize, Deserialize)]
struct Crowd(BTreeSet<char>);

#[ordu::entity(kind = "queue")]
impl Crowd {
    fn count(&mut self) -> usize {
        self.0.len()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Queue(Vec<char>);

#[ordu::entity(kind = "queue", version = 2)]
impl Queue {
    fn set(&mut self, names: Vec<char>) {
        self.0 = names;
    }
}

impl Upgrade for Queue {
    type Previous = Crowd;

    fn upgrade(previous: Crowd) -> Self {
        Self(previous.0.into_iter().collect())
    }

    fn downgrade(&self) -> Option<Crowd> {
        Some(Crowd(self.0.iter().copied().collect()))
    }
}

#[tokio::test(start_paused = true)]
async fn downgrade_of_a_state_must_keep_the_order_of_its_lists() {
    let mut deploys = Deploys::new();
    let node = deploys.next::<Queue>().await;
    node.entity::<Queue>("sorted").set(vec!['a', 'z']).await.unwrap();
    node.entity::<Queue>("unsorted").set(vec!['z', 'a']).await.unwrap();
    let node = deploys.next::<Crowd>().await;
    assert_eq!(node.entity::<Crowd>("sorted").count().await, Ok(2));
    let cause = cause(node.entity::<Crowd>("unsorted").count().await);
    assert_matches!(cause, RollbackCause::Undecodable { .. });
}
