//! Lists of entities, and the repair runs that go through them.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::admin::{EntityAdmin, EntityAdminError, EntityFilter, MethodCall};
use ordu::store::MemoryStore;
use ordu::{Map, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    plan: Plan,
    limits: Map<String, u64>,
}

#[derive(Default, Serialize, Deserialize)]
enum Plan {
    #[default]
    Free,
    Team {
        owners: Vec<String>,
    },
}

#[ordu::entity(kind = "account")]
impl Account {
    pub(crate) fn deposit(&mut self, cents: u64) -> u64 {
        self.balance += cents;
        self.balance
    }

    fn deposit_soon(&self, cents: u64, cx: &mut Turn<Self>) {
        cx.set_timer("deposit", 60 * SECOND, cx.handle().deposit(cents));
    }

    fn overdraw(&mut self) -> Result<(), String> {
        self.balance = 0;
        Err("insufficient funds".into())
    }

    fn subscribe(&mut self, owner: String) {
        self.plan = Plan::Team { owners: vec![owner] };
    }

    async fn set_limit(&mut self, name: String, cents: u64) {
        self.limits.insert(name, cents).await;
    }
}

/// Account `n` has the balance `1 + n % 100`. The node has restarted, so all of them sleep.
async fn bank(accounts: u64) -> (Node, EntityAdmin) {
    let (network, store) = (ordu::test::Network::new(), MemoryStore::new());
    let start = || network.node("a").store(store.clone()).shards(3).entity::<Account>(()).start();
    let node = start().await.unwrap();
    for number in 0..accounts {
        node.entity::<Account>(number.to_string()).deposit(1 + number % 100).await.unwrap();
    }
    node.abort().await;
    let node = start().await.unwrap();
    (node.clone(), node.admin().entities("account"))
}

async fn keys(admin: &EntityAdmin, filter: EntityFilter) -> Vec<u64> {
    let (mut keys, mut after) = (Vec::new(), None);
    loop {
        let page = admin.list(&filter, after.as_ref(), 7).await.unwrap();
        keys.extend(page.entities.iter().map(|found| found.key.to_text().parse::<u64>().unwrap()));
        after = page.next;
        if after.is_none() {
            keys.sort_unstable();
            return keys;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn list_finds_each_match_once_and_wakes_nobody() {
    let (node, admin) = bank(2_000).await;
    let all = EntityFilter::new;
    assert_eq!(keys(&admin, all()).await, Vec::from_iter(0..2_000));
    let rich = all().equal("balance", "99").equal("balance", "100");
    assert_eq!(keys(&admin, rich).await, Vec::from_iter((0..2_000).filter(|n| 98 <= n % 100)));
    assert!(!admin.locate("98").await.unwrap().presence.is_awake);

    node.entity::<Account>("5").subscribe("ann".into()).await.unwrap();
    assert_eq!(keys(&admin, all().equal("plan", "Team")).await, [5]);
    assert_eq!(keys(&admin, all().not_equal("plan", "Free")).await, [5]);
    assert_eq!(keys(&admin, all().equal("plan.Team.owners.0", "ann")).await, [5]);
    let page = admin.list(&all().equal("balance", "0").equal("plna", "Free"), None, 7).await;
    assert_eq!(page.unwrap().absent_paths, ["plna"]);
}

#[tokio::test(start_paused = true)]
async fn run_takes_effect_once_and_is_refused_before_its_keys_expire() {
    let (node, admin) = bank(1).await;
    let call = MethodCall::new("deposit", &BTreeMap::from([("cents", 10)])).unwrap();
    let run = admin.name_run("refund");
    for _ in 0..24 {
        admin.call_in_run(&run, "0", &call).await.unwrap();
        ordu::test::advance(&node, HOUR).await;
    }
    let is_invalid = |result| matches!(result, Err(EntityAdminError::Invalid { .. }));
    assert!(is_invalid(admin.call_in_run(&run, "0", &call).await));
    let mistyped = admin.name_run("refund").replace("refund", "refnud");
    for name in ["refund", &mistyped] {
        assert!(is_invalid(admin.call_in_run(name, "0", &call).await));
    }
    assert_eq!(node.entity::<Account>("0").deposit(0).await, Ok(11));

    assert!(is_invalid(admin.call_in_run(&admin.name_run("refund"), "typo", &call).await));
    assert!(admin.read("typo").await.unwrap().is_absent());
}

#[tokio::test(start_paused = true)]
async fn only_a_new_state_or_entry_counts_as_a_change() {
    let (node, admin) = bank(1).await;
    let account = node.entity::<Account>("0");
    account.set_limit("daily".into(), 5).await.unwrap();
    let since = async |time| keys(&admin, EntityFilter::new().changed_since(time)).await;
    let changed_at = async || admin.read("0").await.unwrap().changed_at.unwrap();
    let opened = changed_at().await;
    sleep(2 * SECOND).await;
    account.deposit(0).idempotency_key("nothing").await.unwrap();
    account.overdraw().await.unwrap().unwrap_err();
    account.deposit_soon(1).await.unwrap();
    assert_eq!(changed_at().await, opened);
    assert_eq!(since(opened).await, [0]);
    let later = opened.saturating_add(SECOND);
    assert_eq!(since(later).await, [0; 0]);
    assert_eq!(keys(&admin, EntityFilter::new().changed_before(later)).await, [0]);

    // Replacing an entry leaves the state itself as it is.
    account.set_limit("daily".into(), 6).await.unwrap();
    assert_eq!(since(later).await, [0]);
    let before_timer = changed_at().await;
    sleep(61 * SECOND).await;
    assert!(before_timer < changed_at().await);
}

/// An export relies on this, so that it never mixes the entries from before and after a turn.
#[tokio::test(start_paused = true)]
async fn reader_notices_a_replaced_entry_within_one_millisecond() {
    let account = ordu::test::entity::<Account>(()).await;
    let admin = account.as_handle().node().admin().entities("account");
    let read = async || admin.read(account.as_handle().key().unwrap().clone()).await.unwrap();
    account.set_limit("daily".into(), 5).await.unwrap();
    let before = read().await;
    account.deposit(0).await.unwrap();
    assert_eq!(read().await.state, before.state);

    account.set_limit("daily".into(), 6).await.unwrap();
    let after = read().await;
    assert_eq!(after.changed_at, before.changed_at);
    assert_ne!(after.state, before.state);
}
