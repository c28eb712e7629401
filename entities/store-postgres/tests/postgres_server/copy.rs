//! Copies between stores, with real entities.

use std::future::{pending, ready};
use std::mem::replace;
use std::time::Duration;

use futures_util::FutureExt;
use ordu::admin::{CopyError, CopyReport, copy_store};
use ordu::internal::store::{Commit, Due, DueQuery, Key, Read, Row, Shard};
use ordu::store::{MemoryStore, Store};
use ordu::{Node, WallTime};
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, TIMEOUT, Tally, TallyHandle, assert_refused, eventually, node};

const DAY: Duration = Duration::from_secs(86_400);
const TIMER_QUEUE: u8 = 1;

fn tally(node: &Node, key: u64) -> TallyHandle {
    node.entity::<Tally>(key.to_string())
}

async fn copy_now(from: &dyn Store, to: &dyn Store, shards: u32) -> Result<CopyReport, CopyError> {
    copy_store(from, to, Some(shards), |_| ready(())).await
}

async fn filled() -> (MemoryStore, Node) {
    let store = MemoryStore::new();
    let node = node(store.clone()).shards(4).start().await.unwrap();
    for key in 0..20 {
        tally(&node, key).add(key).idempotency_key("first").timeout(TIMEOUT).await.unwrap();
        tally(&node, key).note(key).timeout(TIMEOUT).await.unwrap();
        tally(&node, key).arm(DAY).timeout(TIMEOUT).await.unwrap();
    }
    (store, node)
}

async fn assert_whole(store: impl Store, shards: u32) -> Node {
    let mut timers = 0;
    for shard in (0..shards).map(|number| Shard::new("tally", number, shards)) {
        let until = Due { queue: TIMER_QUEUE, at: WallTime::from_millis(1 << 60) };
        let query = DueQuery { shard, after: None, until, limit: 99 };
        timers += store.due(&[query]).await.unwrap()[0].len();
    }
    assert_eq!(timers, 20);
    let node = node(store).shards(shards).start().await.unwrap();
    for key in 0..20 {
        assert_eq!(
            tally(&node, key).add(key).idempotency_key("first").timeout(TIMEOUT).await,
            Ok(key)
        );
        let other = tally(&node, key).add(key + 1).idempotency_key("first").timeout(TIMEOUT);
        assert_eq!(other.await, Err(ordu::error::NotRunCause::IdempotencyKeyReused.into()));
        assert_eq!(tally(&node, key).add(0).timeout(TIMEOUT).await, Ok(key));
        assert_eq!(tally(&node, key).last_notes().timeout(TIMEOUT).await, Ok(vec![key]));
    }
    node
}

#[tokio::test]
async fn entities_move_to_postgres_with_more_shards_and_back_with_fewer() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let (first, node) = filled().await;
    let last = MemoryStore::new();
    node.leave().await.unwrap();
    let postgres = Postgres::new(server.url());
    assert_eq!(copy_now(&postgres, &last, 1).await, Err(CopyError::SourceEmpty));
    assert_eq!(copy_now(&first, &postgres, 7).await.unwrap().entities, 20);
    assert_whole(Postgres::new(server.url()), 7).await.leave().await.unwrap();
    assert_eq!(copy_now(&postgres, &last, 2).await.unwrap().entities, 20);
    assert_whole(last, 2).await;
}

#[tokio::test]
async fn each_new_shard_gets_the_floor_of_removed_records() {
    let (from, node) = filled().await;
    let to = MemoryStore::new();
    node.leave().await.unwrap();
    let own_records = async |store: &MemoryStore| {
        let rows = store.export(None, 999).await.unwrap().into_iter();
        Vec::from_iter(rows.filter(|(id, _)| id.key.bytes().is_empty()))
    };
    // The floor follows the format, and takes one byte while it is small.
    let (id, row) = own_records(&from).await.pop().unwrap();
    let mut bytes = row.bytes.to_vec();
    assert_eq!(replace(&mut bytes[1], 77), 0);
    let shard = Shard::new("tally", id.key.shard(4), 4);
    let writes = vec![(id, Some(Row::plain(bytes.into())))];
    let epoch = from.open(std::slice::from_ref(&shard), 1).await.unwrap()[0];
    from.commit(&[Commit::new(shard, epoch, 1, writes)]).await.unwrap();

    copy_now(&from, &to, 3).await.unwrap();
    let floors = own_records(&to).await.into_iter().map(|(id, row)| (id.key, row.bytes[1]));
    let expected = [0, 1, 2].map(|number| (Shard::new("tally", number, 3).own_key(), 77));
    assert_eq!(Vec::from_iter(floors), expected);
}

#[tokio::test]
async fn idle_service_and_interruption_leave_a_target_that_no_node_serves() {
    let (from, running) = filled().await;
    let to = MemoryStore::new();
    // The node has opened the shard, then the copy, and then the node again.
    let reads = [Read::record(Shard::new("tally", Key::new("7").shard(4), 4), Key::new("7"))];
    let of_the_copy = from.read(&reads).await.unwrap()[0].epoch + 1;
    let taken_back =
        |_| eventually(async || of_the_copy < from.read(&reads).await.unwrap()[0].epoch);
    assert_eq!(copy_store(&from, &to, None, taken_back).await, Err(CopyError::SourceInUse));
    assert_refused(node(to.clone()).shards(4), "run that copy again").await;
    running.leave().await.unwrap();
    let (other, larger) = filled().await;
    tally(&larger, 20).arm(DAY).await.unwrap();
    larger.leave().await.unwrap();
    assert!(copy_store(&other, &to, None, |_| pending()).now_or_never().is_none());
    assert_refused(node(to.clone()).shards(4), "run that copy again").await;
    assert_eq!(copy_now(&to, &other, 4).await, Err(CopyError::SourceUnfinished));
    assert_eq!(copy_now(&from, &to, 0).await, Err(CopyError::InvalidShards(0)));
    let differs = CopyError::TargetDiffers { cluster: "ordu".into(), shards: 4 };
    assert_eq!(copy_now(&from, &to, 5).await, Err(differs));
    let shards = copy_store(&from, &to, None, |_| ready(())).await.unwrap().shards;
    assert_eq!(copy_now(&from, &to, 4).await, Err(CopyError::TargetNotEmpty));
    assert_whole(to, shards).await;
}
