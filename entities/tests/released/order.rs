//! The user's program. The stores contain the names of its kinds, fields, methods and steps.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::{Job, JobOutcome, JobResult, Log, Map, Position, Turn};
use serde::{Deserialize, Serialize};

/// The delay of the timer.
pub(crate) const REMINDER: Duration = Duration::from_hours(2);

/// The outside world, which notes what the order asks of it.
#[derive(Clone, Default)]
pub(crate) struct Warehouse {
    steps: Arc<Mutex<Vec<&'static str>>>,
    is_stuck: bool,
}

impl Warehouse {
    /// Returns a warehouse that never finishes shipping.
    pub(crate) fn stuck() -> Self {
        Self { is_stuck: true, ..Self::default() }
    }

    pub(crate) fn steps(&self) -> Vec<&'static str> {
        self.steps.lock().unwrap().clone()
    }

    fn note(&self, step: &'static str) {
        self.steps.lock().unwrap().push(step);
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Order {
    items: Map<String, u32>,
    events: Log<String>,
    view: View,
}

/// The plain fields of an order.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct View {
    pub(crate) customer: Option<CustomerHandle>,
    pub(crate) clerk: Option<ClerkHandle>,
    pub(crate) bookmark: Position,
    pub(crate) reminders: u32,
    pub(crate) outcome: Option<String>,
}

#[ordu::entity(kind = "order", env = Warehouse, history)]
impl Order {
    pub(crate) fn assign(&mut self, customer: CustomerHandle, clerk: ClerkHandle) {
        self.view.customer = Some(customer);
        self.view.clerk = Some(clerk);
    }

    /// Returns the number of different items.
    pub(crate) async fn add(&mut self, item: String, count: u32) -> u64 {
        self.events.append(format!("{count} {item}"));
        let before = self.items.get(&item).await.unwrap_or(0);
        self.items.insert(item, before + count).await;
        self.items.len()
    }

    pub(crate) fn bookmark(&mut self) {
        self.view.bookmark = self.events.end();
    }

    pub(crate) fn place(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("reminder", REMINDER, cx.handle().remind(1));
        cx.start_job("ship", cx.handle().ship("shipped".into()), cx.handle().shipped());
    }

    fn remind(&mut self, times: u32, cx: &mut Turn<Self>) {
        self.view.reminders += times;
        cx.env().note("remind");
    }

    #[ordu(job)]
    async fn ship(word: String, job: &Job<Self>) -> JobResult<String> {
        let warehouse = job.env();
        let reserve = async |_| {
            warehouse.note("reserve");
            JobResult::<_>::Ok(job.id().step_key("ship").to_string())
        };
        let original_key = job.step("reserve", reserve).await?;
        job.step("ship", async |key| {
            warehouse.note("ship");
            if warehouse.is_stuck {
                pending::<()>().await;
            }
            let which = if key.to_string() == original_key { "the original" } else { "another" };
            Ok(format!("{word} under {which} key"))
        })
        .await
    }

    #[ordu(reply)]
    fn shipped(&mut self, outcome: JobOutcome<String>) {
        self.view.outcome = Some(match outcome {
            JobOutcome::Done(text) => text,
            JobOutcome::Failed(_) | JobOutcome::NeverBegan(_) | JobOutcome::InDoubt { .. } => {
                format!("{outcome:?}")
            }
        });
    }

    pub(crate) async fn items(&self) -> Vec<(String, u32)> {
        self.items.range(String::new()..).take(100).await
    }

    pub(crate) fn events(&self) -> &Log<String> {
        &self.events
    }

    pub(crate) fn view(&self) -> View {
        self.view.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Customer {
    name: String,
}

#[ordu::entity(kind = "customer")]
impl Customer {
    pub(crate) fn rename(&mut self, name: String) {
        self.name = name;
    }

    pub(crate) fn name(&self) -> String {
        self.name.clone()
    }
}

/// A child ends with its cluster. A stored handle starts it again, with the original argument.
#[derive(Serialize, Deserialize)]
pub(crate) struct Clerk {
    name: String,
}

#[ordu::child(kind = "clerk")]
impl Clerk {
    fn new(name: String) -> Self {
        Self { name }
    }

    pub(crate) fn name(&self) -> String {
        self.name.clone()
    }
}
