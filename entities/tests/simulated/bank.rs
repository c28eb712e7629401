//! The bank keeps its total and settles all, through each fault and each move of its store.

use std::time::Duration;

use madsim::time::{sleep, timeout};
use ordu::admin::copy_store;
use ordu::internal::store::{Row, RowId};
use ordu::store::{MemoryStore, Store};
use ordu_entity_tests::accounts::{SETTLEMENT, rush};
use ordu_entity_tests::books::{Bank, Books, Cheque, Event, SHOP, Series, Turnover, violations};
use ordu_entity_tests::{Entry, RECOVERY};
use ordu_shards::{CallRole, JobId, Step};
use ordu_sim::internal::{BareCluster, Log, simulate};
use ordu_sim::seeds;

use crate::deployment::{Deployment, Setup};
use crate::harness::{below, now, up_to};
use crate::plans::{add_leaves, dense_faults};

const SECOND: Duration = Duration::from_secs(1);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

/// What happens between two phases of faults, while messages wait in the store.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Interlude {
    None,
    /// All nodes are down for a week.
    Outage,
    /// All nodes are frozen for a week, and then go on with what they have in memory.
    Freeze,
    /// The store goes back to a backup that was taken while the nodes ran.
    Restore,
    Copy,
    CopyToOtherShards,
}

#[test]
fn bank_settles_all_under_random_faults() {
    use Interlude::{Copy, CopyToOtherShards, Freeze, Outage, Restore};
    check(32, false, &[Freeze, Outage, Restore, CopyToOtherShards, Copy, Interlude::None]);
}

/// A crash loses what was not synced.
#[test]
fn bank_settles_all_on_its_own_disks() {
    check(8, true, &[Interlude::None, Interlude::Outage, Interlude::Freeze]);
}

fn check(count: u64, has_disks: bool, interludes: &[Interlude]) {
    let mut turnover = Turnover::default();
    for seed in seeds(count) {
        let interlude = interludes[seed as usize % interludes.len()];
        turnover.add(&simulate(seed, async |log| run(log, has_disks, interlude).await));
    }
    println!("{} seeds: {turnover:?}", seeds(count).count());
}

async fn run(log: Log, has_disks: bool, interlude: Interlude) -> Vec<Entry<Event>> {
    let setup = Setup { has_disks, has_probes: false, pause: SECOND / 2 };
    let (bank, mut cluster) = Deployment::<Event>::boot(log, setup).await;
    let first_rush = async {
        sleep(up_to(4_000)).await;
        begin_rush(&bank, 200).await;
    };
    let duration = if interlude == Interlude::None { 12 * SECOND } else { 5 * SECOND };
    let mut plan = dense_faults(&cluster.hosts(), duration);
    add_leaves(&mut plan);
    tokio::join!(cluster.run_plan(&plan), first_rush);
    if interlude != Interlude::None {
        interrupt(&bank, &mut cluster, interlude).await;
        cluster.run_plan(&dense_faults(&cluster.hosts(), 2 * SECOND)).await;
    }
    if let Err(reason) = bank.check_recovery(&cluster).await {
        panic!("{reason}");
    }
    // The job of a deleted account runs on, and appears in no books.
    let deadline = now() + SETTLEMENT;
    while !stored_calls(&bank.store()).await.is_empty() {
        assert!(now() < deadline, "the store keeps {:?}", stored_calls(&bank.store()).await);
        sleep(SECOND).await;
    }
    let entries = bank.finish(cluster);
    assert_eq!(violations(&entries), [""; 0]);
    entries
}

async fn begin_rush(bank: &Deployment<Event>, payments: u64) {
    let deadline = now() + 2 * RECOVERY;
    let id = now().as_nanos() as u64;
    loop {
        if let Some(node) = bank.random_node()
            && let Ok(Ok(())) = timeout(5 * SECOND, rush(&node, id, payments)).await
        {
            return;
        }
        assert!(now() < deadline, "no node answers");
        sleep(SECOND / 4).await;
    }
}

async fn interrupt(bank: &Deployment<Event>, cluster: &mut BareCluster, interlude: Interlude) {
    let hosts = cluster.hosts();
    let old = bank.store();
    begin_rush(bank, 50).await;
    while !bank.has_disks() && stored_calls(&old).await.len() < 10 {
        begin_rush(bank, 50).await;
    }
    cluster.note(format_args!("{interlude:?}"));
    if interlude == Interlude::Freeze {
        hosts.iter().for_each(|&host| cluster.pause(host));
        sleep(WEEK).await;
        return hosts.iter().for_each(|&host| cluster.thaw(host));
    }
    if interlude == Interlude::Restore {
        let backup = old.backup();
        let recorded = bank.entries().len();
        sleep(up_to(2_000)).await;
        hosts.iter().for_each(|&host| cluster.kill(host));
        bank.entries().truncate(recorded);
        bank.replace_store(backup, bank.shards());
    } else {
        hosts.iter().for_each(|&host| cluster.kill(host));
        // An operation of the store outlives its node.
        sleep(5 * SECOND).await;
    }
    if interlude == Interlude::Outage {
        sleep(WEEK).await;
    }
    if matches!(interlude, Interlude::Copy | Interlude::CopyToOtherShards) {
        let step = if interlude == Interlude::Copy { 0 } else { 1 + below(3) as u32 };
        let shards = 1 + (bank.shards() - 1 + step) % 4;
        let new = MemoryStore::new();
        copy_store(&old, &new, Some(shards), sleep).await.expect("all nodes are down");
        bank.replace_store(new, shards);
    }
    hosts.iter().for_each(|&host| cluster.restart(host));
}

async fn all_rows(store: &MemoryStore) -> Vec<(RowId, Row)> {
    store.export(None, usize::MAX).await.expect("it has no faults")
}

/// Returns the rows of stored calls, and of the steps of jobs.
async fn stored_calls(store: &MemoryStore) -> Vec<RowId> {
    let step_prefix = Step::rows(JobId::new(0, 0)).start[0];
    let ids = all_rows(store).await.into_iter().map(|(id, _)| id);
    ids.filter(|id| CallRole::of(&id.row).is_some() || id.row.starts_with(&[step_prefix])).collect()
}

/// Two lives of Ann have sent three payments to the shop, and an outsider has sent one.
#[test]
fn audit_rejects_each_broken_promise() {
    const FIRST: Series = Series { life: 1, first: 0, end: 2 };
    const SECOND: Series = Series { life: 2, first: 0, end: 1 };
    const TIP: Series = Series { life: 0, first: 0, end: 1 };

    let is_legal = |damage: fn(&mut Books)| {
        let life = |Series { life, end, .. }| Books {
            life: Some(life),
            balance: -1,
            sent: [(SHOP.into(), end)].into(),
            ..Books::default()
        };
        let received = [("ann".into(), vec![FIRST, SECOND]), ("outside/1".into(), vec![TIP])];
        let mut shop = Books { balance: 2, received: received.into(), ..Books::default() };
        damage(&mut shop);
        let ann = vec![life(FIRST), life(SECOND)];
        let bank = Bank([("ann".into(), ann), (SHOP.into(), vec![shop])].into());
        let audit = Event::Audit(Duration::MAX, bank);
        let events = [Event::Stored("outside/1".into(), 1), Event::Began(7), audit];
        violations(&events.map(|event| (Duration::ZERO, 0, event))).is_empty()
    };
    assert!(is_legal(|_| ()));
    let damages: [fn(&mut Books); 10] = [
        |shop| shop.balance += 1,
        |shop| _ = shop.received.insert("ann".into(), vec![FIRST]),
        |shop| _ = shop.received.insert("ann".into(), vec![SECOND, FIRST]),
        |shop| _ = shop.received.insert("ann".into(), vec![FIRST, SECOND, SECOND]),
        |shop| _ = shop.received.insert("outside/1".into(), vec![TIP, TIP]),
        |shop| _ = shop.received.remove("outside/1"),
        |shop| _ = shop.asked.insert("ann".into(), [0].into()),
        |shop| _ = shop.cheques.insert(8, Cheque { amount: 0, is_cancelled: false }),
        |shop| shop.never_began.push(7),
        |shop| shop.mistakes.push("a second receipt".into()),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        assert!(!is_legal(damage), "damage {number}");
    }
}
