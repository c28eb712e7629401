//! A backlog of small rows with a due time, as messages are, leaves the memory bounded.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use ordu::config::{BoxFuture, Runtime};
use ordu::internal::store::{Commit, Due, Key, Payload, Peers, Row, Shard};
use ordu::{NodeId, Time, WallTime};
use tokio::time::{Instant, sleep_until, timeout};

use crate::disk::{Disk, DiskLocation, SimulatedDisk};
use crate::log::RaftLog;
use crate::machine::StateMachine;
use crate::protocol::{
    Appended, Command, Entry, LogId, NodeNames, ReplicaIdentity, Response, Rpc, Vote,
};
use crate::replica::{Replica, ReplicaSetup};
use crate::runtime::TaskScope;
use crate::wire::Wire;

pub(super) fn log_id(index: u64) -> LogId {
    LogId::new(Vote::new(1.into(), 1).leader_id, index)
}

/// Entry 0 opens the shard. Each other one gives `rows` the given number of `bytes`, or removes
/// them.
fn entry(index: u64, rows: Range<u64>, bytes: Option<usize>) -> Entry {
    let shard = Shard::new("account", 0, 1);
    let write = |number: u64| {
        let due = Some(Due::default());
        let row = bytes.map(|bytes| Row { bytes: vec![7; bytes].into(), due, is_listed: false });
        (shard.row_id(Key::new("0"), number.to_be_bytes().repeat(4).into()), row)
    };
    let writes = rows.map(write).collect();
    let command = match index {
        0 => Command::Open(vec![shard], 1),
        sequence => Command::Commit([Commit::new(shard, 1, sequence, writes)].into()),
    };
    Entry { log_id: log_id(index), payload: EntryPayload::Normal(command) }
}

#[cfg(target_os = "linux")]
fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    words.nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

/// `ORDU_BACKLOG` sets the thousands of rows. Nothing asks for a checkpoint, so the changes reach
/// their limit of 32 MiB.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "it measures the whole process, so it must run alone"]
async fn backlog_takes_no_more_memory_than_the_changes_and_the_cache() {
    let count = std::env::var("ORDU_BACKLOG").map_or(200, |count| count.parse().unwrap());
    let directory = tempfile::TempDir::new().unwrap();
    let disk = Disk::open(DiskLocation::Directory(directory.path().into()), None).await.unwrap();
    let machine = StateMachine::open(disk).await.unwrap();
    let before = peak_mib();
    for index in 0..=2 * count {
        let first = index % count * 1_000;
        let entry = entry(index, first..first + 1_000, (index <= count).then_some(120));
        machine.apply_entry(entry).await.unwrap();
    }
    let growth = peak_mib() - before;
    eprintln!("{count} thousand rows take {growth} MiB");
    assert!(growth < 96);
}

/// Each of these rows takes about 600 bytes among the changes, and half of that in its entry.
#[tokio::test]
async fn small_rows_count_with_their_memory_and_only_once() {
    let disk = Disk::open(DiskLocation::Simulated(SimulatedDisk::new()), None).await.unwrap();
    let machine = StateMachine::open(disk).await.unwrap();
    for (index, rows) in (0..).zip([0..0, 0..20_000, 0..8_000, 20_000..28_000]) {
        machine.apply_entry(entry(index, rows, Some(120))).await.unwrap();
        assert_eq!(machine.needs_checkpoint(), index == 3);
    }
}

/// The clock of tokio, which a test can pause.
struct Clock(Instant);

impl Runtime for Clock {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.0.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(0)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(sleep_until(self.0 + at.since(Time::ZERO)))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).unwrap();
    }
}

struct NoPeers;

#[async_trait]
impl Peers for NoPeers {
    fn members(&self) -> Option<Vec<NodeId>> {
        None
    }

    async fn call(&self, _: &NodeId, _: &[u8], _: Duration) -> Option<Payload> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn follower_takes_few_entries_while_its_checkpoint_hangs() {
    let runtime: Arc<dyn Runtime> = Arc::new(Clock(Instant::now()));
    let open =
        async |device| Disk::open(DiskLocation::Simulated(device), Some(&runtime)).await.unwrap();
    let rows = SimulatedDisk::new();
    let setup = ReplicaSetup {
        node: NodeId::new("b").unwrap(),
        identity: ReplicaIdentity { group_id: 1, replica: 2 },
        named: NodeNames::new(),
        log: RaftLog::open(open(SimulatedDisk::new()).await).await.unwrap(),
        machine: StateMachine::open(open(rows.clone()).await).await.unwrap(),
    };
    let wire = Arc::new(Wire::new(Arc::new(NoPeers), Arc::clone(&runtime)));
    let scope = TaskScope::new(Arc::clone(&runtime));
    let replica = Replica::start(setup, wire, runtime, scope).await.unwrap();
    let takes_mib = async |index: u64| {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1.into(), 1),
            prev_log_id: index.checked_sub(1).map(log_id),
            entries: vec![entry(index, 0..1, Some(1 << 20))],
            leader_commit: Some(log_id(index)),
        };
        let answer = Arc::clone(&replica).follow(Rpc::Append(request));
        let answer = timeout(Duration::from_secs(5), answer).await;
        matches!(answer, Ok(Some(Response::Appended(Appended::Success { .. }))))
    };

    rows.set_hanging(true);
    let mut index = 0;
    while takes_mib(index).await {
        index += 1;
        assert!(index <= 42, "the machine holds 32 MiB, and 8 MiB wait for it");
    }
    assert!(32 < index);
    rows.set_hanging(false);
    assert!(takes_mib(index).await);
}
