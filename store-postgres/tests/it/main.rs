//! Tests against a real PostgreSQL.

use ordu::WallTime;
use ordu::store::{Commit, Key, Manifest, Record, Shard, Store};
use ordu_store_postgres::{Postgres, TestServer};

#[tokio::test]
async fn commit_survives_a_crash() {
    let Some(server) = TestServer::start(&["synchronous_commit = off"]) else { return };
    let (store, shard, key) = (Postgres::new(server.url()), Shard::new("a", 0, 1), Key::of("7"));
    store.prepare(&Manifest { cluster: "shop".into(), shards: 1, id: 7 }).await.unwrap();
    let epoch = store.open(&shard).await.unwrap();
    let record = Record { bytes: "x".into(), due: Some(WallTime::from_millis(1)), is_listed: true };
    let writes = vec![(key.clone(), Some(record))];
    let commit = Commit { shard: shard.clone(), epoch, sequence: 1, writes };
    assert_eq!(store.commit(&[commit]).await.unwrap(), [true]);
    server.crash();
    server.resume();
    let store = Postgres::new(server.url());
    assert_eq!(store.scan("a", None, 9).await.unwrap().len(), 1);
    assert_eq!(store.due(&shard, None, WallTime::from_millis(2), 9).await.unwrap().len(), 1);
    assert_eq!(store.load(&[(shard, key)]).await.unwrap(), [(1, Some("x".into()))]);
}
