//! The test suite of openraft for logs and state machines, and the golden messages.

mod memory;

use std::assert_matches;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteRequest;
use openraft::storage::RaftLogStorage;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use ordu::config::{BoxFuture, Runtime};
use ordu::internal::store::{Commit, Key, Row, Shard};
use ordu::{Time, WallTime};
use ordu_fixtures::golden;
use ordu_transport_tcp::TokioNet;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::disk::{Disk, DiskLocation, Label, SimulatedDisk, Worker};
use crate::frame::small_file;
use crate::log::RaftLog;
use crate::machine::StateMachine;
use crate::protocol::{
    Candidacy, Command, Entry, Query, Request, Response, Types, Vote, decode, encode,
};
use crate::runtime::{TaskScope, sleep};
use crate::space::COMPACTION_MARGIN;

struct Files;

impl StoreBuilder<Types, RaftLog, StateMachine, TempDir> for Files {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<Types>> {
        let directory = TempDir::new().unwrap();
        let disk =
            Disk::open(DiskLocation::Directory(DiskLocation::store_in(directory.path())), None)
                .await
                .unwrap();
        Ok((
            directory,
            RaftLog::open(disk.clone()).await.unwrap(),
            StateMachine::open(disk).await.unwrap(),
        ))
    }
}

#[tokio::test]
async fn storage_passes_the_suite_of_openraft() {
    let scope = TaskScope::new(Arc::new(TokioNet::current()));
    scope.enter(Suite::test_all(Files)).await.unwrap();
}

/// Writes or removes one record, and makes a checkpoint.
async fn save(machine: &StateMachine, row: Option<Row>) {
    let shard = Shard::new("kind", 0, 1);
    let opened = machine.execute(Command::Open(vec![shard.clone()], 1)).await;
    let Ok(Response::Epochs(epochs)) = opened else { panic!("{opened:?}") };
    let writes = vec![(shard.record_id(Key::new("key")), row)];
    let commit = Commit::new(shard, epochs[0], 1, writes);
    machine.execute(Command::Commit([commit].into())).await.unwrap();
}

#[tokio::test]
async fn log_and_reads_wait_for_no_checkpoint_compaction_or_slow_read() {
    let directory = TempDir::new().unwrap();
    let disk = Disk::open(DiskLocation::Directory(directory.path().into()), None).await.unwrap();
    let mut log = RaftLog::open(disk.clone()).await.unwrap();
    let machine = StateMachine::open(disk.clone()).await.unwrap();
    save(&machine, Some(Row::plain("row".into()))).await;
    let _blocks = [Worker::Write, Worker::Compact, Worker::Read].map(|worker| {
        let (block, blocked) = std::sync::mpsc::channel::<()>();
        disk.submit(worker, move |_| blocked.recv().or(Ok(())));
        block
    });
    log.save_vote(&Vote::new(1.into(), 1)).await.unwrap();
    let found = machine.query(Query::Export { after: None, limit: 9 }).await;
    assert_matches!(found, Ok(Response::Rows(rows)) if rows.len() == 1);
}

#[test]
fn sleep_of_a_nanosecond_waits_for_the_next_tick_of_the_clock() {
    struct Standing;

    impl Runtime for Standing {
        fn spawn(&self, _: BoxFuture<()>) {}

        fn now(&self) -> Time {
            Time::ZERO
        }

        fn wall(&self) -> WallTime {
            WallTime::from_millis(0)
        }

        fn sleep_until(&self, at: Time) -> BoxFuture<()> {
            assert_eq!(at, Time::from_micros(1));
            Box::pin(async {})
        }

        fn fill_random(&self, _: &mut [u8]) {}
    }

    drop(sleep(&Standing, Duration::from_nanos(1)));
    drop(sleep(&Standing, Duration::from_micros(1)));
}

#[tokio::test]
async fn full_compaction_needs_capacity_only_for_the_rows_that_stay() {
    let device = SimulatedDisk::new();
    let disk = Disk::open(DiskLocation::Simulated(device.clone()), None).await.unwrap();
    let machine = StateMachine::open(disk).await.unwrap();
    save(&machine, Some(Row::plain([7; 100_000].into()))).await;
    device.set_capacity(COMPACTION_MARGIN + 150_000);
    assert_eq!(machine.compact_fully().await, Ok(false));

    let shard = Shard::new("kind", 0, 1);
    let removal = Commit::new(shard.clone(), 1, 2, vec![(shard.record_id(Key::new("key")), None)]);
    let payload = EntryPayload::Normal(Command::Commit([removal].into()));
    machine.apply_entry(Entry { log_id: memory::log_id(1), payload }).await.unwrap();
    assert_eq!(machine.compact_fully().await, Ok(true));
}

/// This relies on a cursor of lsm-tree keeping its files.
#[tokio::test]
async fn export_keeps_its_rows_through_a_compaction_and_repeats_its_last_page() {
    let directory = TempDir::new().unwrap();
    let disk = Disk::open(DiskLocation::Directory(directory.path().into()), None).await.unwrap();
    let machine = StateMachine::open(disk).await.unwrap();
    save(&machine, Some(Row::plain("old".into()))).await;
    let export = machine.export().await.unwrap();
    save(&machine, None).await;
    assert_eq!(machine.compact_fully().await, Ok(true));

    let page = export.page(None).await.unwrap();
    assert_eq!(page[0].1, Row::plain("old".into()));
    assert_eq!(export.page(None).await.unwrap(), page);
    assert_eq!(export.page(Some(page[0].0.clone())).await.unwrap(), []);
    assert!(export.page(None).await.is_err());
}

#[test]
fn late_transfer_spares_a_later_leader() {
    let leadership_transfer_from = Some(Vote::new_committed(4.into(), 1));
    let request =
        VoteRequest { vote: Vote::new(5.into(), 2), last_log_id: None, leadership_transfer_from };
    for (own, yields) in
        [(Vote::new_committed(4.into(), 1), true), (Vote::new_committed(5.into(), 1), false)]
    {
        let seen = Candidacy::new(&request).for_voter(own);
        assert_eq!(seen.leadership_transfer_from, yields.then_some(own));
    }
}

/// The types of openraft derive their encoding, which has no names of fields. So each line also
/// shows the value, by which the test detects fields that have changed places. A file has the same
/// encoding of entries, votes and heads.
#[test]
fn golden_messages_keep_their_bytes_and_their_meaning() {
    fn check<T: Debug + Serialize + DeserializeOwned>(file: &str) {
        for (bytes, meaning) in golden::read_golden(file) {
            let message: T = decode(&bytes).expect(&meaning);
            assert_eq!((format!("{message:?}"), encode(&message)), (meaning, bytes));
        }
    }
    check::<Request>("format-1/requests.txt");
    check::<Response>("format-1/answers.txt");
}

#[test]
fn each_variant_has_a_golden_message() {
    // Each voter of a membership must be one of its nodes.
    let mut samples = golden::Samples::with_numbers(golden::Numbers::Equal);
    samples.add_variants::<Request>("request", encode);
    samples.add_variants::<Response>("answer", encode);
    samples.add_variants::<Label>("label", small_file);
    samples.assert_golden("format-1/variants.txt");
}
