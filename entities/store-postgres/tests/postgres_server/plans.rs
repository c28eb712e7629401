//! A session keeps its plans, also those that it has made for empty tables.

use ordu::WallTime;
use ordu::internal::store::{
    Commit, Due, DueQuery, DueRow, Key, Read, Row, RowId, RowRange, Selection, Shard,
};
use ordu::store::Store;
use ordu_store_postgres::{Postgres, TestServer};

use crate::{NO_FSYNC, opened, shard};

/// An entity with 50,000 rows precedes 50,000 entities. All rows are due at one moment.
const FILL: &str = "
    INSERT INTO ordu_shards SELECT n, 'a', 1, 0 FROM generate_series(0, 8191) AS n;
    INSERT INTO ordu_rows (hash, shard, queue, due, is_listed, kind, key, row_key, bytes)
    SELECT 5, 0, 1, 5, false, 'tally', 'k'::bytea, int4send(n), ''::bytea
    FROM generate_series(1, 50000) AS n
    UNION ALL SELECT n, 0, 1, 5, true, 'tally', 'k', '', '' FROM generate_series(10, 50009) AS n";

fn key(hash: u32) -> Key {
    Key::from_parts(hash, "k".into())
}

fn id(row: u32) -> RowId {
    shard().row_id(key(5), row.to_be_bytes().into())
}

async fn run_all_operations(store: &Postgres, sequence: u64) {
    store.open(&[Shard::new("other", 0, 1)], 1).await.unwrap();
    let check = Commit::new(shard(), 1, sequence, Vec::new());
    let writes = vec![(id(40_000), None), (id(41_000), Some(Row::plain("x".into())))];
    // The first commit creates the row that the later ones expect.
    let expected = Vec::from_iter((1 < sequence).then_some(1));
    let write = Commit { writes, expected, ..check.clone() };
    let late_check = Commit { epoch: 0, ..check.clone() };
    for commits in [vec![check], vec![write.clone()], vec![write, late_check]] {
        assert!(store.commit(&commits).await.unwrap()[0]);
    }

    let range = |is_reversed| {
        let range = RowRange { start: id(10_000).row, end: id(30_000).row };
        Selection::Range { range, is_reversed, limit: 10 }
    };
    for rows in [Selection::One(id(20_000).row), range(false), range(true)] {
        store.read(&[Read { shard: shard(), key: key(5), rows }]).await.unwrap();
    }
    let short = Read { shard: shard(), key: key(5), rows: range(false) };
    store.read(&[short.clone(), short]).await.unwrap();

    let due = Due { queue: 1, at: WallTime::from_millis(5) };
    let after = Some(DueRow { due, key: key(5), row: id(30_000).row });
    for (after, until) in [
        (after, Due { queue: 1, at: WallTime::from_millis(9) }),
        (None, due),
        (None, Due { queue: 2, ..due }),
    ] {
        store.due(&[DueQuery { shard: shard(), after, until, limit: 10 }]).await.unwrap();
    }
    for (kind, after) in [("tally", None), ("tally", Some(&key(40_000))), ("rare", None)] {
        store.scan(kind, after, 10).await.unwrap();
    }
    store.export(Some(&id(30_000)), 10).await.unwrap();
}

fn server_with_statistics() -> Option<TestServer> {
    let statistics = "shared_preload_libraries = pg_stat_statements";
    TestServer::start(&[statistics, "pg_stat_statements.track = all", "autovacuum = off", NO_FSYNC])
}

/// Behind a pooler, each transaction applies the settings.
#[tokio::test]
async fn operations_read_few_blocks_among_100_000_rows() {
    let Some(server) = server_with_statistics() else { return };
    let Some(url) = server.start_pgbouncer() else { return };
    check_blocks(&server, url, "query LIKE 'CALL%'").await;
}

/// The statistics count a prepared `CALL` only once, so this looks at the statements inside.
#[tokio::test]
async fn prepared_operations_read_few_blocks_too() {
    let Some(server) = server_with_statistics() else { return };
    check_blocks(&server, server.url(), "NOT toplevel AND query ~ 'ordu_(rows|shards)'").await;
}

async fn check_blocks(server: &TestServer, url: String, statements: &str) {
    let store = opened(url).await;
    server.sql("CREATE EXTENSION pg_stat_statements; ANALYZE");
    // By default, the server settles on a plan after five runs.
    for sequence in 1..8 {
        run_all_operations(&store, sequence).await;
    }
    server.sql("DELETE FROM ordu_rows");
    server.sql(FILL);

    // The second round has plans for the full tables, and makes them before it is measured.
    for sequence in [8, 10] {
        run_all_operations(&store, sequence).await;
        server.sql("SELECT pg_stat_statements_reset()");
        run_all_operations(&store, sequence + 1).await;
        let costs = server.sql(&format!(
            "SELECT (shared_blks_hit + shared_blks_read) / calls, replace(query, chr(10), ' ')
             FROM pg_stat_statements WHERE {statements}",
        ));
        assert!(7 <= costs.lines().count(), "each procedure is measured: {costs}");
        let blocks = |line: &str| line.split('|').next().unwrap().parse::<u32>().unwrap();
        assert!(costs.lines().all(|line| blocks(line) < 30), "{costs}");
        server.sql("ANALYZE");
    }
}
