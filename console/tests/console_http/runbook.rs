//! Runs the commands of the guide's runbook for a bad deploy, against two releases of a service.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, fs};

use jiff::Timestamp;
use ordu::store::MemoryStore;
use ordu::{Job, JobOutcome, JobResult, Log, Node, Turn};
use serde::{Deserialize, Serialize};

use crate::cluster::{TIMEOUT, builder, started, wait_until};
use crate::rooms::operator_console;

const RUNBOOK: &str = include_str!("../../../docs/src/bad-deploy.md");
const DEPLOYED_AT: &str = "2027-03-01T14:00Z";

/// More than one page of keys.
const ORDERS: u64 = 1_100;
const VICTIMS: [&str; 3] = ["1042", "512", "7"];

struct Release {
    has_bug: bool,
    charged_cents: Arc<AtomicU64>,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: u64,
    history: Log<String>,
}

#[ordu::entity(kind = "order", env = Release)]
impl Order {
    fn place(&mut self, cents: u64) {
        self.cents = cents;
        self.history.append("placed".into());
    }

    fn discount(&mut self, cents: u64, cx: &mut Turn<Self>) {
        self.cents = if cx.env().has_bug { cents } else { self.cents - cents };
        self.history.append("discounted".into());
    }

    fn pay(&self, cx: &mut Turn<Self>) {
        cx.start_job("charge", cx.handle().charge(self.cents), cx.handle().charged());
    }

    fn summary(&self) -> (u64, u64) {
        (self.cents, self.history.len())
    }

    #[ordu(job)]
    async fn charge(cents: u64, job: &Job<Self>) -> JobResult<()> {
        job.env().charged_cents.fetch_add(cents, Ordering::Relaxed);
        Ok(())
    }

    #[ordu(reply)]
    fn charged(&mut self, _outcome: JobOutcome<()>) {
        self.history.append("paid".into());
    }
}

/// Runs a block of the runbook in `folder`, and agrees to its question.
async fn run(block: &str, node: &Node, folder: &Path) {
    let programs = Path::new(env!("CARGO_BIN_EXE_ordu")).parent().expect("it is in a folder");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &block.replace("--overwrite", "--overwrite --yes")]).current_dir(folder);
    shell.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default()));
    shell.env("ORDU_URL", operator_console(node.clone()).await.url);
    let output = tokio::task::spawn_blocking(move || shell.output()).await;
    let output = output.expect("no panic").expect("the shell starts");
    assert!(output.status.success(), "{block}: {}", String::from_utf8_lossy(&output.stderr));
}

async fn summary(node: &Node, key: &str) -> (u64, u64) {
    node.entity::<Order>(key).summary().timeout(TIMEOUT).await.expect("the order replies")
}

#[tokio::test]
async fn runbook_restores_the_victims_and_repeats_no_payment() {
    let blocks = RUNBOOK.split("```sh").skip(1).filter_map(|rest| rest.split("```").next());
    let [back_up, pause, list, restore, resume] = Vec::from_iter(blocks)[..] else {
        panic!("this test must run each block of the runbook")
    };
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let store = MemoryStore::new();
    let charged_cents = Arc::new(AtomicU64::new(0));
    let deploy = async |has_bug| {
        let release = Release { has_bug, charged_cents: Arc::clone(&charged_cents) };
        started(builder("a").store(store.clone()).shards(2).entity::<Order>(release)).await
    };

    let node = deploy(false).await;
    for key in 1..=ORDERS {
        node.entity::<Order>(key.to_string()).place(100).timeout(TIMEOUT).await.unwrap();
    }
    run(back_up, &node, folder).await;
    let last = node.admin().entities("order").timeout(TIMEOUT).read(ORDERS.to_string()).await;
    let deployed_at = last.unwrap().changed_at.unwrap().as_millis() + 1;
    node.abort().await;
    tokio::time::sleep(Duration::from_millis(10)).await;

    let node = deploy(true).await;
    for key in VICTIMS {
        node.entity::<Order>(key).discount(5).timeout(TIMEOUT).await.unwrap();
    }
    let pay = |node: &Node| node.entity::<Order>("7").pay().idempotency_key("p").timeout(TIMEOUT);
    pay(&node).await.unwrap();
    wait_until("the payment", async || summary(&node, "7").await == (5, 3)).await;
    assert_eq!(summary(&node, "8").await, (100, 1));
    run(pause, &node, folder).await;
    node.entity::<Order>("512").pay().timeout(TIMEOUT).send().await.unwrap();
    node.abort().await;

    let node = deploy(false).await;
    let deployed_at = Timestamp::from_millisecond(deployed_at.try_into().unwrap()).unwrap();
    run(&list.replace(DEPLOYED_AT, &deployed_at.to_string()), &node, folder).await;
    let read = |name| fs::read_to_string(folder.join(name)).unwrap();
    let mut listed = Vec::from_iter(read("damaged.txt").lines().map(String::from));
    listed.sort();
    assert_eq!(listed, VICTIMS);
    assert_eq!(read("damaged.jsonl").matches(r#"{"entity":"#).count(), VICTIMS.len());
    run(restore, &node, folder).await;
    for key in VICTIMS {
        assert_eq!(summary(&node, key).await, (100, 1));
    }

    pay(&node).await.unwrap();
    let retried = node.admin().entities("order").timeout(TIMEOUT).read("7").await.unwrap();
    assert_eq!(retried.calls, []);
    run(resume, &node, folder).await;
    wait_until("the held payment", async || summary(&node, "512").await == (100, 2)).await;
    assert_eq!(charged_cents.load(Ordering::Relaxed), 5 + 100);
}
