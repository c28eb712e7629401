//! Another session holds a row of `ordu_shards`, as a forgotten transaction does.

use futures_util::future::join_all;
use ordu::internal::store::Key;
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, TIMEOUT, Tally, node};

const SHARDS: u32 = 8;

/// A batch locks some shards before this one, and some after it.
const LOCKED: u32 = 3;

/// The runtime has one thread, so the turns of one round share a batch.
#[tokio::test]
async fn locked_row_stops_only_its_own_shard() {
    let Some(server) = TestServer::start(&["max_prepared_transactions = 1", NO_FSYNC]) else {
        return;
    };
    let node = node(Postgres::new(server.url())).shards(SHARDS).start().await.unwrap();
    let add = async |shard: u32| {
        let mut keys = (0..1_000).map(|number| number.to_string());
        let key = keys.find(|key| Key::new(key).shard(SHARDS) == shard).unwrap();
        // The call to the locked shard outlasts all others.
        let timeout = if shard == LOCKED { 2 * TIMEOUT } else { TIMEOUT };
        node.entity::<Tally>(key).add(1).timeout(timeout).await
    };
    assert_eq!(join_all((0..SHARDS).map(&add)).await, vec![Ok(1); SHARDS as usize]);

    server.sql(&format!(
        "BEGIN; SELECT FROM ordu_shards WHERE shard = {LOCKED} FOR UPDATE;
         PREPARE TRANSACTION 'lock'"
    ));
    let call_the_others = async {
        for sum in 2..10 {
            let others = (0..SHARDS).filter(|shard| *shard != LOCKED);
            assert_eq!(join_all(others.map(&add)).await, vec![Ok(sum); SHARDS as usize - 1]);
        }
        server.sql("ROLLBACK PREPARED 'lock'");
    };
    let (answer, ()) = tokio::join!(add(LOCKED), call_the_others);
    assert_eq!(answer, Ok(2), "the locked shard continues, and its turn counts once");
}
