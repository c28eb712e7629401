//! Undoing a bad release: finding the entities that have changed, and overwriting them.

use std::time::Duration;

use ordu::admin::{
    EntityAdmin, EntityAdminError, EntityImport, EntryKey, EntrySelection, StoredEntry,
};
use ordu::collections::PositionError;
use ordu::store::{Fault, MemoryStore, Store};
use ordu::{Log, Map, Node, Position, SubscribeError, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
/// So many entries of a statement need several turns of an import.
const MANY: usize = 1_000;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    statement: Log<String>,
    limits: Map<String, u64>,
}

#[ordu::entity(kind = "account")]
impl Account {
    fn deposit(&mut self, cents: u64) -> u64 {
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

    fn print(&mut self, text: String, lines: usize) -> Position {
        self.statement.extend(vec![format!("{text:999}"); lines]);
        self.statement.end()
    }

    fn statement(&self) -> &Log<String> {
        &self.statement
    }

    async fn set_limit(&mut self, name: String, cents: u64) {
        self.limits.insert(name, cents).await;
    }
}

struct Bank {
    store: MemoryStore,
    _node: Node,
    account: AccountHandle,
    admin: EntityAdmin,
}

#[derive(Clone)]
struct Backup {
    state: Vec<u8>,
    /// Each entry with the path of its collection.
    entries: Vec<(String, StoredEntry)>,
}

impl Bank {
    /// Opens account 1 with a balance of 10, one limit, and a statement of so many `lines`.
    async fn open(lines: usize) -> Self {
        let network = ordu::test::Network::new();
        let store = slow_store(&network);
        let builder = network.node("a").store(store.clone()).shards(1).entity::<Account>(());
        Self::open_on(builder.start().await.unwrap(), store, lines).await
    }

    async fn open_on(node: Node, store: MemoryStore, lines: usize) -> Self {
        let account = node.entity::<Account>("1");
        account.deposit(10).await.unwrap();
        account.print("good".into(), lines).await.unwrap();
        account.set_limit("daily".into(), 5).await.unwrap();
        Self { store, account, admin: node.admin().entities("account"), _node: node }
    }

    async fn corrupt(&self) {
        self.account.deposit(7).idempotency_key("payment").await.unwrap();
        self.account.print("bad".into(), 1).await.unwrap();
        self.account.set_limit("daily".into(), 0).await.unwrap();
        self.account.set_limit("bad".into(), 0).await.unwrap();
    }

    async fn backup(&self) -> Backup {
        let entity = self.admin.read("1").await.unwrap();
        let state = entity.state.unwrap();
        let mut entries = Vec::new();
        for collection in state.collections() {
            let read = |which| self.admin.entries(&entity.key, &state, &collection, which, MANY);
            let mut page = read(EntrySelection::First).await.unwrap();
            while let Some(last) = page.last() {
                let next = EntrySelection::After(last.raw_key.clone());
                entries.extend(page.into_iter().map(|entry| (collection.path().to_owned(), entry)));
                page = read(next).await.unwrap();
            }
        }
        Backup { state: state.value().to_vec(), entries }
    }

    async fn restore(&self, backup: &Backup) -> Result<bool, EntityAdminError> {
        fill(self.admin.overwrite("1", None, &backup.state)?, backup).await
    }

    async fn wait_for_first_turn_of_restore(&self) {
        for _ in 0..MANY {
            if self.admin.read("1").await.unwrap().defect.is_some() {
                return;
            }
        }
        panic!("the restore was never seen halfway");
    }

    /// Also checks that the cleanup removes all other entries from the store.
    async fn assert_has_only_entries_of(&self, backup: &Backup) {
        sleep(300 * SECOND).await;
        assert!(self.backup().await.entries == backup.entries);
        let rows = self.store.export(None, usize::MAX).await.unwrap();
        let stored = rows.iter().filter(|(id, _)| !id.is_record()).count();
        assert_eq!(stored, backup.entries.len() + 1, "the further row has the idempotency key");
    }
}

/// The delay lets a test act between two turns of an import.
fn slow_store(network: &ordu::test::Network) -> MemoryStore {
    MemoryStore::new().with_faults(network.runtime(), || Some(Fault::Delay(SECOND / 100)))
}

async fn fill(mut import: EntityImport, backup: &Backup) -> Result<bool, EntityAdminError> {
    for (path, entry) in backup.entries.iter().cloned() {
        import = import.add(&path, EntryKey::Raw(entry.raw_key), entry.value).await?;
    }
    import.finish().await
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl ToString>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_a_new_state_or_entry_counts_as_a_change() {
    let Bank { account, admin, _node, .. } = Bank::open(1).await;
    let keys = admin.keys(None, 1).await.unwrap();
    let changed_at = async || admin.read("1").await.unwrap().changed_at.unwrap();
    let opened = changed_at().await;
    sleep(2 * SECOND).await;
    account.deposit(0).idempotency_key("nothing").await.unwrap();
    account.overdraw().await.unwrap().unwrap_err();
    account.deposit_soon(1).await.unwrap();
    assert_eq!(changed_at().await, opened);
    assert_eq!(admin.changed_since(&keys, opened).await.unwrap(), keys);
    let later = opened.saturating_add(SECOND);
    assert_eq!(admin.changed_since(&keys, later).await.unwrap(), []);

    // Replacing an entry leaves the state itself as it is.
    account.set_limit("daily".into(), 6).await.unwrap();
    assert_eq!(admin.changed_since(&keys, later).await.unwrap(), keys);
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

#[tokio::test(start_paused = true)]
async fn overwrite_restores_the_data_but_keeps_stored_calls_and_idempotency_keys() {
    for lines in [1, MANY] {
        let bank = Bank::open(lines).await;
        let backup = bank.backup().await;
        bank.corrupt().await;
        bank.admin.pause_kind().await.unwrap();
        bank.account.deposit_soon(100).await.unwrap();
        bank.account.deposit(1_000).send().await.unwrap();

        assert_eq!(bank.restore(&backup).await, Ok(true));
        assert_eq!(bank.account.deposit(7).idempotency_key("payment").await, Ok(17));
        assert_eq!(bank.account.deposit(0).await, Ok(10));
        bank.admin.resume_kind().await.unwrap();
        ordu::test::advance(bank.account.as_handle().node(), 3_600 * SECOND).await;
        bank.assert_has_only_entries_of(&backup).await;
        assert_eq!(bank.account.deposit(0).await, Ok(1_110));
    }
}

#[tokio::test(start_paused = true)]
async fn refused_overwrite_changes_nothing() {
    let bank = Bank::open(MANY).await;
    let backup = bank.backup().await;
    bank.corrupt().await;
    let before = bank.backup().await;
    assert_fails(bank.restore(&backup).await, "not paused");

    bank.admin.pause("1").await.unwrap();
    let mut truncated = backup.clone();
    truncated.entries.pop();
    assert_fails(bank.restore(&truncated).await, "/limits has got 0 of 1");
    let mut with_unknown_field = backup.clone();
    with_unknown_field.state[0] += 1;
    with_unknown_field.state.extend(b"\xa5bonus\x07");
    assert_fails(bank.restore(&with_unknown_field).await, "bonus");
    assert_eq!(bank.backup().await.state, before.state);
    bank.assert_has_only_entries_of(&before).await;

    bank.admin.delete("1").await.unwrap();
    assert_fails(bank.restore(&backup).await, "does not exist");
}

#[tokio::test(start_paused = true)]
async fn interrupted_overwrite_serves_no_call_until_a_retry_completes_it() {
    let bank = Bank::open(MANY).await;
    let backup = bank.backup().await;
    bank.corrupt().await;
    bank.account.deposit_soon(100).await.unwrap();
    bank.admin.pause("1").await.unwrap();
    tokio::select! {
        result = bank.restore(&backup) => panic!("it has ended with {result:?}"),
        () = bank.wait_for_first_turn_of_restore() => (),
    }
    assert_fails(bank.account.deposit(1).await, "import has not finished");
    let creation = bank.admin.import("1", None, backup.state.clone().into(), Vec::new()).unwrap();
    assert_fails(fill(creation, &backup).await, "interrupted");

    assert_eq!(bank.restore(&backup).await, Ok(true));
    bank.admin.resume("1").await.unwrap();
    bank.assert_has_only_entries_of(&backup).await;
    assert_eq!(bank.account.deposit(0).await, Ok(110));
}

#[tokio::test(start_paused = true)]
async fn overwrite_continues_after_a_failover() {
    // One of the two nodes owns the account.
    for dead in 0..2 {
        let network = ordu::test::Network::new();
        let store = slow_store(&network);
        let nodes = network
            .cluster(["a", "b"], |node| node.store(store.clone()).shards(1).entity::<Account>(()))
            .await;
        let mut bank = Bank::open_on(nodes[1 - dead].clone(), store, 3 * MANY).await;
        bank.admin = bank.admin.timeout(30 * SECOND);
        let backup = bank.backup().await;
        bank.corrupt().await;
        bank.admin.pause("1").await.unwrap();
        bank.account.deposit_soon(100).await.unwrap();
        let crash = async {
            bank.wait_for_first_turn_of_restore().await;
            nodes[dead].abort().await;
        };
        assert_eq!(tokio::join!(bank.restore(&backup), crash).0, Ok(true));

        assert_eq!(bank.account.deposit(7).idempotency_key("payment").await, Ok(17));
        sleep(70 * SECOND).await;
        assert_eq!(bank.account.deposit(0).await, Ok(10), "the timer is still paused");
        bank.admin.resume("1").await.unwrap();
        bank.assert_has_only_entries_of(&backup).await;
        assert_eq!(bank.account.deposit(0).await, Ok(110));
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_is_resumed_halfway_runs_once_on_the_restored_state() {
    let bank = Bank::open(3 * MANY).await;
    let backup = bank.backup().await;
    bank.corrupt().await;
    bank.admin.pause("1").await.unwrap();
    bank.account.deposit(100).send().await.unwrap();
    let resume = async {
        bank.wait_for_first_turn_of_restore().await;
        bank.admin.resume("1").await.unwrap();
        assert!(bank.admin.read("1").await.unwrap().defect.is_some());
    };
    assert_eq!(tokio::join!(bank.restore(&backup), resume).0, Ok(true));
    sleep(70 * SECOND).await;
    assert_eq!(bank.account.deposit(0).await, Ok(110));
}

#[tokio::test(start_paused = true)]
async fn subscriber_continues_from_a_restored_entry_but_not_from_a_lost_one() {
    let bank = Bank::open(1).await;
    let account = &bank.account;
    let unknown = Some(Err(SubscribeError::Position(PositionError::Unknown)));
    bank.admin.pause("1").await.unwrap();
    // The second backup contains a log that has been restored before.
    for _ in 0..2 {
        let kept = account.print("good".into(), 1).await.unwrap();
        let backup = bank.backup().await;
        let lost = account.print("bad".into(), 1).await.unwrap();
        let mut subscriber = account.statement().after(lost);
        let waiting = tokio::spawn(async move { subscriber.next().await });
        sleep(SECOND).await;
        bank.restore(&backup).await.unwrap();
        assert_eq!(tokio::time::timeout(SECOND, waiting).await.unwrap().unwrap(), unknown);

        let new = account.print("new".into(), 2).await.unwrap();
        assert_eq!(new.number(), lost.number() + 1);
        assert_eq!(account.statement().after(lost).next().await, unknown);
        let (_, entry) = account.statement().after(kept).next().await.unwrap().unwrap();
        assert_eq!(entry.trim(), "new");
    }
}

#[tokio::test(start_paused = true)]
async fn overwrite_that_fails_halfway_says_so() {
    let bank = Bank::open(3 * MANY).await;
    let backup = bank.backup().await;
    bank.admin.pause("1").await.unwrap();
    let crash = async {
        bank.wait_for_first_turn_of_restore().await;
        sleep(SECOND / 25).await;
        bank.account.as_handle().node().abort().await;
    };
    assert_fails(tokio::join!(bank.restore(&backup), crash).0, "stopped halfway");
}
