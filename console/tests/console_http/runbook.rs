//! Runs the commands of the guide's runbook for a bad deploy, against two releases of a service.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use ordu::store::MemoryStore;
use ordu::{Job, JobId, JobResult, Node, Turn};
use serde::{Deserialize, Serialize};

use crate::cluster::{TIMEOUT, builder, started, wait_until};
use crate::rooms::operator_console;

const RUNBOOK: &str = include_str!("../../../entities/docs/src/bad-deploy.md");
const DEPLOYED_AT: &str = "2027-03-01T14:00Z";
const RUN: &str = "correct_price@1803910000-7f3a";

/// More than one page of keys.
const OLD_ORDERS: u64 = 1_100;

/// The order and the cents of each payment, by its idempotency key.
type Bank = Arc<Mutex<BTreeMap<JobId, (String, u64)>>>;

struct Release {
    has_bug: bool,
    bank: Bank,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: u64,
    billed_cents: u64,
}

#[ordu::entity(kind = "order", env = Release, history)]
impl Order {
    fn place(&mut self, cents: u64) {
        self.cents = cents;
    }

    fn discount(&mut self, percent: u64, cx: &mut Turn<Self>) {
        let discount = self.cents * percent / 100;
        self.cents = if cx.env().has_bug { discount } else { self.cents - discount };
    }

    fn pay(&mut self, cx: &mut Turn<Self>) {
        cx.start_job("charge", cx.handle().charge(self.cents), None);
        self.billed_cents = self.cents;
    }

    fn price(&self) -> u64 {
        self.cents
    }

    pub(crate) fn correct_price(
        &mut self,
        wrong: u64,
        right: u64,
        cx: &mut Turn<Self>,
    ) -> Result<(), String> {
        // The shop stays open, so the order may have changed since you read its history.
        if self.cents != wrong {
            return Err(format!("the price is {} now", self.cents));
        }
        self.cents = right;
        // A payment that has begun keeps its amount, so a second one charges only the rest.
        if 0 < self.billed_cents && self.billed_cents < right {
            cx.start_job("charge the rest", cx.handle().charge(right - self.billed_cents), None);
            self.billed_cents = right;
        }
        Ok(())
    }

    #[ordu(job)]
    async fn charge(cents: u64, job: &Job<Self>) -> JobResult<()> {
        let mut bank = job.env().bank.lock().expect("no holder panics");
        bank.insert(job.id(), (job.key().to_text(), cents));
        Ok(())
    }
}

/// Runs a block of the runbook in `folder`, and returns what it prints.
async fn run(block: &str, node: &Node, folder: &Path) -> String {
    let programs = Path::new(env!("CARGO_BIN_EXE_ordu")).parent().expect("it is in a folder");
    let mut shell = Command::new("sh");
    shell.args(["-ec", block]).current_dir(folder);
    shell.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default()));
    shell.env("ORDU_URL", operator_console(node.clone()).await.url);
    let output = tokio::task::spawn_blocking(move || shell.output()).await;
    let output = output.expect("no panic").expect("the shell starts");
    assert!(output.status.success(), "{block}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("the output is text")
}

/// The victims are 40 new orders and 10 older ones, of which five have paid the wrong price, and
/// five have a payment under way. Each order has a price of its own.
#[tokio::test]
async fn runbook_puts_all_victims_right_and_repeats_no_payment() {
    let blocks = RUNBOOK.split("```sh").skip(1).filter_map(|rest| rest.split("```").next());
    let [pause, find, plan, repair, resume] = Vec::from_iter(blocks)[..] else {
        panic!("this test must run each block of the runbook")
    };
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (store, bank) = (MemoryStore::new(), Bank::default());
    let deploy = async |has_bug| {
        let release = Release { has_bug, bank: Arc::clone(&bank) };
        started(builder("a").store(store.clone()).shards(2).entity::<Order>(release)).await
    };
    let order = |node: &Node, number: u64| node.entity::<Order>(number.to_string());
    let (paid, paying, new) = (1..=5, 6..=10, OLD_ORDERS + 1..=OLD_ORDERS + 40);
    let victims = || paid.clone().chain(paying.clone()).chain(new.clone());
    let payments = || bank.lock().unwrap().values().cloned().collect::<Vec<_>>();

    let node = deploy(false).await;
    for number in 1..=OLD_ORDERS {
        order(&node, number).place(100 * number).timeout(TIMEOUT).await.unwrap();
    }
    order(&node, 11).discount(10).timeout(TIMEOUT).await.unwrap();
    let last = node.admin().entities("order").timeout(TIMEOUT).read("11").await;
    let deployed_at = last.unwrap().changed_at.unwrap().as_millis() + 1;
    node.abort().await;
    tokio::time::sleep(Duration::from_millis(10)).await;

    let node = deploy(true).await;
    for number in victims() {
        order(&node, number).place(100 * number).timeout(TIMEOUT).await.unwrap();
        order(&node, number).discount(10).timeout(TIMEOUT).await.unwrap();
    }
    for number in paid.clone().chain([11]) {
        order(&node, number).pay().timeout(TIMEOUT).await.unwrap();
    }
    wait_until("the payments", async || payments().len() == 6).await;
    run(pause, &node, folder).await;
    for number in paying.clone() {
        order(&node, number).pay().timeout(TIMEOUT).await.unwrap();
    }
    node.abort().await;

    // Order 11 has changed since the deploy, and order 12 has a discount, but both are healthy.
    let node = deploy(false).await;
    order(&node, 12).discount(10).timeout(TIMEOUT).await.unwrap();
    let deployed_at = Timestamp::from_millisecond(deployed_at.try_into().unwrap()).unwrap();
    run(&find.replace(DEPLOYED_AT, &deployed_at.to_string()), &node, folder).await;
    let preview = run(plan, &node, folder).await;
    assert!(preview.contains("correct_price of 50 entities"), "{preview}");
    let repair = repair.replace(RUN, preview.split_whitespace().last().unwrap());
    for _ in 0..2 {
        assert_eq!(run(&repair, &node, folder).await, "50 succeeded, 0 failed\n");
    }
    run(resume, &node, folder).await;

    for number in victims().chain([11, 12]) {
        assert_eq!(order(&node, number).price().timeout(TIMEOUT).await, Ok(90 * number));
    }
    let admin = node.admin().entities("order").timeout(TIMEOUT);
    let jobs =
        async || admin.backlog(ordu::internal::admin::BacklogQueue::Jobs).await.unwrap().entities;
    wait_until("the end of all jobs", async || jobs().await.is_empty()).await;
    let mut totals = BTreeMap::new();
    for (key, cents) in payments() {
        *totals.entry(key.parse::<u64>().unwrap()).or_insert(0) += cents;
    }
    assert_eq!(totals, (1..=11).map(|number| (number, 90 * number)).collect());
}
