//! Statements, and the scripts that run them.
//!
//! An operation is one script of the simple protocol, and so one message and one transaction. The
//! server has all of it before it takes a lock. With the extended protocol, it would keep its locks
//! until the next message of the client, which may never arrive. A script takes no parameters, so
//! its values are literals.

use std::fmt::{Display, Write};

use ordu::Blob;
use ordu::store::Key;
use tokio_postgres::SimpleQueryRow;

/// The settings of each transaction, as far as the server knows them.
pub(crate) const SETTINGS: [(&str, &str); 7] = [
    ("bytea_output", "hex"),
    ("synchronous_commit", "on"),
    // A backend that waits for a lock does not notice that its client has left.
    ("lock_timeout", "2000"),
    // A plan can date from an empty table, so these rule out all but index scans.
    ("enable_seqscan", "off"),
    ("enable_bitmapscan", "off"),
    ("enable_sort", "off"),
    ("plan_cache_mode", "force_generic_plan"),
];

/// The id of a store depends on the number of its database, so that a copy is another store.
pub(crate) const DATABASE: &str =
    "(SELECT oid::bigint FROM pg_database WHERE datname = current_database())";

/// Returns no row. Divides by zero if the session has reached another store than `$1`.
pub(crate) const GUARD: &str = "
    SELECT 1 FROM ordu_manifest
    WHERE id = $1::bigint # (SELECT oid::bigint FROM pg_database WHERE datname = current_database())
    HAVING 1 / count(*) = 0";

/// Locks the shards in the given order, and leaves their epochs in the session for [`OPENED`].
pub(crate) const OPEN: &str = "
    WITH opened AS (
        INSERT INTO ordu_shards AS s (kind, shard, epoch, sequence)
        SELECT kind, shard, 1, 0 FROM unnest($1::text[], $2::bigint[]) AS o(kind, shard)
        ON CONFLICT (shard, kind) DO UPDATE SET epoch = s.epoch + 1, sequence = 0 RETURNING epoch
    )
    SELECT length(set_config('ordu.epochs', coalesce(string_agg(epoch::text, ' '), ''), false))
    FROM opened";

/// Ends the transaction of [`OPEN`], and then returns its epochs. Such a long answer can wait for
/// a frozen client, so the locks must be gone. `BEGIN` only makes the transaction explicit.
pub(crate) const OPENED: &str = "BEGIN; COMMIT; SELECT current_setting('ordu.epochs')";

/// Answers like [`COMMIT`] for commits without writes. It locks no row.
pub(crate) const CHECK: &str = "
    SELECT coalesce(string_agg(CASE c.epoch
        WHEN (SELECT epoch FROM ordu_shards WHERE shard = c.shard AND kind = c.kind)
        THEN 't' ELSE 'f' END, ''), '')
    FROM unnest($1::text[], $2::bigint[], $3::bigint[]) AS c(kind, shard, epoch)";

pub(crate) const LOAD: &str = "
    SELECT coalesce((SELECT epoch FROM ordu_shards WHERE shard = k.shard AND kind = k.kind), 0),
        (SELECT bytes FROM ordu_records WHERE hash = k.hash AND kind = k.kind AND key = k.key)
    FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::bytea[]) AS k(kind, shard, hash, key)";

/// Locks the shards in the given order. It is a statement of its own, so that the snapshot of
/// [`COMMIT`] contains the writes of all earlier holders.
pub(crate) const LOCK: &str = "
    SELECT count((SELECT epoch FROM ordu_shards WHERE shard = c.shard AND kind = c.kind FOR UPDATE))
    FROM unnest($1::text[], $2::bigint[]) AS c(kind, shard)";

/// Four arrays describe the commits. One without writes has no sequence. Six describe the writes,
/// and the last has the hashes of the removals. A repetition also writes its shard, so that it
/// waits for the synchronous replicas. The answer has one letter for each commit: `t` if it is
/// accepted. That fits the server's buffer of 8 kB, so it does not wait for a frozen client.
pub(crate) const COMMIT: &str = "
    WITH commits AS MATERIALIZED (
        SELECT c.*, (SELECT sequence FROM ordu_shards
            WHERE shard = c.shard AND kind = c.kind AND epoch = c.epoch) AS last
        FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::bigint[])
            WITH ORDINALITY AS c(kind, shard, epoch, sequence, place)
    ), writes AS (
        SELECT w.*, kind, shard
        FROM unnest($5::bigint[], $6::bigint[], $7::bytea[], $8::bytea[], $9::bigint[],
            $10::boolean[]) AS w(place, hash, key, bytes, due, is_listed)
        JOIN commits USING (place) WHERE last < sequence
    ), raised AS (
        INSERT INTO ordu_shards (shard, kind, epoch, sequence)
        SELECT shard, kind, epoch, greatest(last, sequence) FROM commits
        WHERE last IS NOT NULL AND sequence IS NOT NULL
        ON CONFLICT (shard, kind) DO UPDATE SET sequence = excluded.sequence
    ), removed AS (
        DELETE FROM ordu_records WHERE hash = ANY ($11::bigint[])
            AND ((hash, kind, key) IN (SELECT hash, kind, key FROM writes WHERE bytes IS NULL))
                IS TRUE
    ), written AS (
        INSERT INTO ordu_records (hash, shard, due, is_listed, kind, key, bytes)
        SELECT hash, shard, due, is_listed, kind, key, bytes FROM writes WHERE bytes IS NOT NULL
        ON CONFLICT (hash, kind, key) DO UPDATE
        SET due = excluded.due, is_listed = excluded.is_listed, bytes = excluded.bytes
    )
    SELECT string_agg(CASE WHEN last IS NULL THEN 'f' ELSE 't' END, '') FROM commits";

/// Each row ends with the place of its query, from 1.
pub(crate) const DUE: &str = "
    SELECT page.*, q.place
    FROM unnest($1::text[], $2::bigint[], $3::bigint[], $4::bigint[], $5::bytea[], $6::bigint[],
        $7::bigint[]) WITH ORDINALITY AS q(kind, shard, due, hash, key, until, size, place),
    LATERAL (
        SELECT hash, key, due FROM ordu_records WHERE kind = q.kind AND shard = q.shard
            AND (due, hash, key) > (q.due, q.hash, q.key) AND due < q.until
        ORDER BY due, hash, key LIMIT q.size
    ) AS page";

pub(crate) const SCAN: &str = "
    SELECT hash, key FROM ordu_records WHERE kind = $1::text AND is_listed
        AND (hash, kind, key) > ($2::bigint, $1::text, $3::bytea)
    ORDER BY hash, kind, key LIMIT $4::bigint";

/// A page ends with the record that reaches 8 MB.
pub(crate) const EXPORT: &str = "
    SELECT hash, key, kind, bytes, due, is_listed FROM (
        SELECT *, sum(length(bytes)) OVER (ORDER BY hash, kind, key) - length(bytes) AS before
        FROM (SELECT * FROM ordu_records WHERE (hash, kind, key) > ($1::bigint, $2::text, $3::bytea)
            ORDER BY hash, kind, key LIMIT $4::bigint) AS page
    ) AS sized WHERE before < 8000000 ORDER BY hash, kind, key";

/// A statement with the literals of its parameters.
pub(crate) type Bound<'a> = (&'static str, &'a [String]);

/// The statements that a session has prepared, oldest first.
pub(crate) type Prepared = Vec<PreparedStatement>;

pub(crate) struct PreparedStatement {
    text: &'static str,
    /// Its name in the session.
    name: String,
}

/// Appends a statement that the server plans anew.
pub(crate) fn push_inline(script: &mut String, (statement, values): Bound<'_>) {
    let mut parts = statement.split('$');
    script.extend(parts.next());
    for (number, rest) in parts.filter_map(|part| part.split_once("::")) {
        let number: usize = number.parse().expect("each parameter has a cast");
        script.extend([&values[number - 1], "::", rest]);
    }
    script.push(';');
}

/// Appends a statement, and keeps its plan in the session. `prepared` lists those of the session.
pub(crate) fn push_prepared(
    script: &mut String,
    (statement, values): Bound<'_>,
    prepared: &mut Prepared,
) {
    let index = prepared.iter().position(|known| known.text == statement).unwrap_or_else(|| {
        // The name follows from the text, because another build can share a pooled session.
        let name = format!("ordu_{:08x}_{}", Key::new(statement).hash(), statement.len());
        script.extend(["PREPARE ", &name, " AS ", statement, ";"]);
        prepared.push(PreparedStatement { text: statement, name });
        prepared.len() - 1
    });
    script.extend(["EXECUTE ", &prepared[index].name, "(", &values.join(","), ");"]);
}

/// The prefix `E` makes the escapes independent of the settings of the server.
pub(crate) fn text(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

pub(crate) fn bytes(bytes: &[u8]) -> String {
    let digits =
        |byte: &u8| [byte >> 4, byte & 15].map(|nibble| b"0123456789abcdef"[usize::from(nibble)]);
    let digits: Vec<_> = bytes.iter().map(digits).collect();
    [r"E'\\x", str::from_utf8(digits.as_flattened()).expect("digits are ASCII"), "'"].concat()
}

pub(crate) fn number(number: impl Display) -> String {
    format!("'{number}'")
}

/// Returns an array of numbers or of booleans.
pub(crate) fn numbers(numbers: impl Iterator<Item = Option<impl Display>>) -> String {
    let mut list = String::new();
    for number in numbers {
        match number {
            Some(number) => write!(list, "{number},").expect("a string has room"),
            None => list.push_str("NULL,"),
        }
    }
    format!("'{{{}}}'", list.trim_end_matches(','))
}

pub(crate) fn array(element: &str, literals: impl Iterator<Item = String>) -> String {
    format!("ARRAY[{}]::{element}[]", Vec::from_iter(literals).join(","))
}

pub(crate) fn read_number(row: &SimpleQueryRow, column: usize) -> Option<i64> {
    row.get(column).map(|text| text.parse().expect("the column has integers"))
}

pub(crate) fn read_bytes(row: &SimpleQueryRow, column: usize) -> Option<Blob> {
    let digits = row.get(column)?.strip_prefix(r"\x").expect("`bytea_output` is `hex`");
    let value = |digit: u8| (digit & 15) + 9 * (digit >> 6);
    let pairs = digits.as_bytes().chunks_exact(2);
    Some(Vec::from_iter(pairs.map(|pair| value(pair[0]) << 4 | value(pair[1]))).into())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::TestServer;

    /// The plans date from the empty table. Then all timers are due at one moment.
    #[test]
    fn operations_read_few_blocks_among_100_000_timers() {
        let Some(server) = TestServer::start(&["autovacuum = off", "fsync = off"]) else { return };
        let statements = [
            (DUE, "'{a,a}', '{63,7}', '{5,-1}', '{90000,-1}', '{k,k}', '{9,5}', '{10,128}'"),
            (OPEN, "'{b}', '{9000}'"),
            (CHECK, "'{b,b}', '{9000,7}', '{1,1}'"),
            (SCAN, "'a', 90000, '', 10"),
            (EXPORT, "90000, 'a', '', 10"),
            (LOAD, "'{a}', '{0}', '{90000}', '{k}'"),
            (
                COMMIT,
                "'{a}','{0}','{1}','{1}','{1}','{64}','{k}','{NULL}','{NULL}','{NULL}','{64}'",
            ),
        ];
        let mut script = crate::schema::STEPS.concat() + "ANALYZE ordu_records;";
        script.extend(SETTINGS.map(|(name, value)| format!("SET {name} = {value};")));
        let mut measure = String::new();
        for (index, (statement, values)) in statements.iter().enumerate() {
            script += &format!("PREPARE s{index} AS {statement};");
            measure +=
                &format!("EXPLAIN (ANALYZE, BUFFERS, FORMAT YAML) EXECUTE s{index}({values});");
        }
        let plans = server.sql(&format!(
            "{script} {measure} INSERT INTO ordu_shards VALUES (0, 'a', 1, 0);
             INSERT INTO ordu_shards SELECT n, 'b', 1, 0 FROM generate_series(1, 8192) n;
             INSERT INTO ordu_records
             SELECT n, n % 64, 5, true, 'a', 'k', '' FROM generate_series(1, 100000) n; {measure}"
        ));
        for plan in plans.rsplit("- Plan:").take(statements.len()) {
            let counts = Vec::from_iter(plan.split("Shared Hit Blocks:").skip(1));
            let blocks = counts.iter().flat_map(|rest| rest.split_whitespace().next());
            let most = blocks.map(|blocks| blocks.parse::<u32>().unwrap()).max().unwrap();
            assert!(most < 30 && !plan.contains("JIT"), "{plan}");
        }
    }
}
