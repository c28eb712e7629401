-- A database of schema 1. Later releases must open it, so this file never changes.
-- This table comes first. Concurrent creators wait here, and all but one fail.
CREATE TABLE "public".ordu_manifest (
    version integer PRIMARY KEY,
    -- These are null until the first `ordu_prepare`.
    id bigint,
    cluster text,
    shards bigint
);

INSERT INTO "public".ordu_manifest (version) VALUES (1);

-- `ordu_take_slot` locks these rows. They never change.
CREATE TABLE "public".ordu_slots (slot integer PRIMARY KEY);

INSERT INTO "public".ordu_slots SELECT generate_series(0, 255);

CREATE TABLE "public".ordu_shards (
    shard bigint,
    kind text COLLATE "C",
    epoch bigint NOT NULL,
    -- The number of commits with writes in that epoch, and the last such commit of any epoch.
    sequence bigint NOT NULL,
    last_epoch bigint NOT NULL DEFAULT 0,
    last_sequence bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (shard, kind)
) WITH (fillfactor = 20);

-- The heartbeats of the nodes. They need no log, because each node writes its own again.
CREATE UNLOGGED TABLE "public".ordu_heartbeats (
    member bigint PRIMARY KEY, heartbeat bytea NOT NULL
);

-- The free space lets an update stay in its page, and leave the indexes alone. By default, a
-- vacuum would wait until a fifth of the table is dead.
CREATE TABLE "public".ordu_rows (
    hash bigint,
    shard bigint NOT NULL,
    -- Both are null unless the row is in the due index.
    due bigint,
    queue smallint,
    is_listed boolean NOT NULL,
    kind text COLLATE "C",
    key bytea,
    row_key bytea,
    bytes bytea NOT NULL,
    PRIMARY KEY (hash, kind, key, row_key)
) WITH (
    fillfactor = 80,
    toast_tuple_target = 4080,
    autovacuum_vacuum_scale_factor = 0.02,
    toast.autovacuum_vacuum_scale_factor = 0.02
);

-- The default method, pglz, takes most of the time of a commit above 4 kB.
DO $$
BEGIN
    ALTER TABLE "public".ordu_rows ALTER bytes SET COMPRESSION lz4;
EXCEPTION WHEN feature_not_supported THEN
    -- The server was built without lz4.
    NULL;
END $$;

CREATE INDEX ordu_due_rows ON "public".ordu_rows (shard, kind, queue, due, hash, key, row_key)
WHERE due IS NOT NULL;

-- The primary key has the order of `hash`, but not that of `hash + 0`. So no plan for a scan takes
-- it, and passes over the rows that are not listed.
CREATE INDEX ordu_listed_rows ON "public".ordu_rows (kind, (hash + 0), key) WHERE is_listed;
-- The id of a store depends on the number of its database, so that a copy is another store. A
-- session never changes its database, so a plan can keep the result.
CREATE OR REPLACE FUNCTION "public".ordu_database() RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT oid::bigint FROM pg_database WHERE datname = current_database()
$$;

-- A commit becomes visible without the synchronous standby if its wait is cancelled, or if the
-- server restarts. The lock of a row is written to the log. So a transaction with a slot ends only
-- when the standby has all that it has seen, even if it changes nothing.
--
-- A backend that waits for the standby does not notice that its client has left. The slots keep
-- such backends from taking more than half of all connections.
CREATE OR REPLACE FUNCTION "public".ordu_take_slot() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    slots integer := least((current_setting('max_connections')::integer + 1) / 2, 256);
BEGIN
    PERFORM FROM "public".ordu_slots WHERE slot < slots LIMIT 1 FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        PERFORM FROM "public".ordu_slots WHERE slot = pg_backend_pid() % slots FOR UPDATE;
    END IF;
    IF NOT FOUND THEN
        RAISE 'the table of slots has lost rows' USING ERRCODE = 'no_data_found';
    END IF;
    -- Only a warning tells the client of a cancelled wait.
    RETURN set_config('client_min_messages', 'warning', true);
END $$;

-- Applies the settings that all procedures need, to the transaction or to the whole session.
CREATE OR REPLACE FUNCTION "public".ordu_configure(is_local boolean) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    RETURN set_config('ordu.is_configured', 'on', is_local)
        -- A backend that waits for a lock does not notice that its client has left.
        || set_config('lock_timeout', '2000', is_local)
        || set_config('synchronous_commit', 'on', is_local)
        || set_config('plan_cache_mode', 'force_generic_plan', is_local)
        -- A plan can date from an empty table, so these rule out all but index scans.
        || set_config('enable_seqscan', 'off', is_local)
        || set_config('enable_bitmapscan', 'off', is_local)
        || set_config('enable_sort', 'off', is_local)
        || set_config('jit', 'off', is_local);
END $$;

-- Begins the transaction of a procedure. Fails on a standby, and in another store than `store`,
-- unless that is null. Its result has no meaning, but an assignment costs less than PERFORM.
CREATE OR REPLACE FUNCTION "public".ordu_begin(store bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ignored text;
BEGIN
    IF current_setting('ordu.is_configured', true) IS DISTINCT FROM 'on' THEN
        ignored := "public".ordu_configure(true);
    END IF;
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'OR001';
    END IF;
    PERFORM FROM "public".ordu_manifest
    WHERE store IS NULL OR id = store # "public".ordu_database();
    IF NOT FOUND THEN
        RAISE 'its URL now leads to another store' USING ERRCODE = 'OR002';
    END IF;
    IF current_setting('synchronous_standby_names') <> '' THEN
        ignored := "public".ordu_take_slot();
    END IF;
    RETURN ignored;
END $$;

-- Each procedure below is one operation, and its arrays have one element for each item. It ends
-- with COMMIT, so it holds no lock and no snapshot when the server turns to the client again.

CREATE OR REPLACE PROCEDURE "public".ordu_prepare(
    store bigint, new_id bigint, new_cluster text, new_shards bigint,
    OUT kept_id bigint, OUT kept_cluster text, OUT kept_shards bigint
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    IF EXISTS (SELECT FROM "public".ordu_manifest WHERE id IS NULL) THEN
        UPDATE "public".ordu_manifest
        SET id = new_id # "public".ordu_database(), cluster = new_cluster, shards = new_shards
        WHERE id IS NULL;
    END IF;
    SELECT id # "public".ordu_database(), cluster, shards INTO kept_id, kept_cluster, kept_shards
    FROM "public".ordu_manifest;
    COMMIT;
END $$;

-- Locks the shards in the given order.
CREATE OR REPLACE PROCEDURE "public".ordu_open(
    store bigint, kinds text[], shards bigint[], step bigint, OUT epochs bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    WITH opened AS (
        INSERT INTO "public".ordu_shards AS old (kind, shard, epoch, sequence)
        SELECT kind, shard, step, 0 FROM unnest(kinds, shards) AS given(kind, shard)
        ON CONFLICT (shard, kind) DO UPDATE SET epoch = old.epoch + step, sequence = 0
        RETURNING epoch
    )
    SELECT ARRAY(SELECT epoch FROM opened) INTO epochs;
    COMMIT;
END $$;

-- Locks no shard.
CREATE OR REPLACE PROCEDURE "public".ordu_check(
    store bigint, kinds text[], shards bigint[], epochs bigint[], sequences bigint[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    accepted := ARRAY(
        SELECT (SELECT true FROM "public".ordu_shards
            WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                AND sequences[item] - 1 <= sequence) IS NOT NULL
        FROM generate_series(1, cardinality(kinds)) AS item
    );
    COMMIT;
END $$;

-- Locks the shards in the given order, and then the rows in the given order, so two calls cannot
-- deadlock. That follows from the statements, and not from their plans:
--
-- * One statement takes all locks on shards, and one all locks on rows. Each reads a series without
--   a join or a sort, and finishes an item before it fetches the next.
-- * `ON CONFLICT DO UPDATE` locks a row even if its condition is false. So the loop for the commits
--   that have not advanced their shard waits for no further lock.
-- * The statement that deletes rows skips any that it would have to wait for. Such a row did not
--   exist at its place in the order, so the removal counts as having come first.
CREATE OR REPLACE PROCEDURE "public".ordu_commit(
    store bigint,
    -- The commits.
    kinds text[], shards bigint[], epochs bigint[], sequences bigint[], is_check boolean[],
    -- The writes. Each has the place of its commit, and a removal has no contents.
    ordinals integer[], row_kinds text[], row_shards bigint[], hashes bigint[], keys bytea[],
    row_keys bytea[], contents bytea[], queues smallint[], dues bigint[], listed boolean[],
    -- The ordinals of the writes whose rows must exist.
    expected integer[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
    is_new boolean[];
    -- The epoch, the number and the kind of each shard that has taken its next commit.
    advanced text[];
    locked tid[];
    -- The ordinals of the commits that miss an expected row.
    lacking integer[] := '{}';
BEGIN
    -- If an earlier attempt of a commit has removed its rows, the loop below sees that attempt too.
    IF 0 < cardinality(expected) THEN
        lacking := ARRAY(
            SELECT ordinals[item] FROM unnest(expected) AS item
            WHERE (SELECT true FROM "public".ordu_rows
                WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                    AND row_key = row_keys[item]) IS NULL
        );
    END IF;

    -- For a single commit, the plain statement in the loop is a third cheaper.
    IF 1 < cardinality(kinds) THEN
        -- This is an update, because only shards that exist get this far.
        WITH updated AS (
            INSERT INTO "public".ordu_shards AS stored (shard, kind, epoch, sequence)
            SELECT shards[item], kinds[item], epochs[item],
                CASE WHEN item = ANY (lacking) THEN -1 ELSE sequences[item] END
            FROM generate_series(1, cardinality(kinds)) AS item
            WHERE NOT is_check[item] AND epochs[item] = (
                SELECT epoch FROM "public".ordu_shards WHERE shard = shards[item] AND kind = kinds[item]
            )
            ON CONFLICT (shard, kind) DO UPDATE
            SET sequence = excluded.sequence, last_epoch = stored.epoch,
                last_sequence = excluded.sequence
            WHERE stored.epoch = excluded.epoch AND stored.sequence = excluded.sequence - 1
            RETURNING concat_ws(' ', epoch, shard, kind) AS name
        )
        SELECT ARRAY(SELECT name FROM updated) INTO advanced;
    END IF;

    FOR item IN 1..cardinality(kinds) LOOP
        is_new[item] := NOT is_check[item]
            AND concat_ws(' ', epochs[item], shards[item], kinds[item]) = ANY (advanced);
        IF is_new[item] THEN
            accepted[item] := true;
            CONTINUE;
        ELSIF is_check[item] THEN
            PERFORM FROM "public".ordu_shards
            WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                AND sequences[item] - 1 <= sequence;
        ELSE
            UPDATE "public".ordu_shards
            SET sequence = sequences[item], last_epoch = epoch, last_sequence = sequences[item]
            WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                AND sequence = sequences[item] - 1 AND item <> ALL (lacking);
            is_new[item] := FOUND;
            IF NOT FOUND THEN
                -- A repetition also writes, so that it waits for the synchronous replicas.
                UPDATE "public".ordu_shards SET sequence = sequence
                WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                    AND sequences[item] <= sequence;
            END IF;
        END IF;
        accepted[item] := FOUND;
    END LOOP;

    -- A removal only locks its row here, at its place between the other writes.
    INSERT INTO "public".ordu_rows (hash, shard, queue, due, is_listed, kind, key, row_key, bytes)
    SELECT hashes[item], row_shards[item], queues[item], dues[item], listed[item],
        row_kinds[item], keys[item], row_keys[item], contents[item]
    FROM generate_series(1, cardinality(ordinals)) AS item
    WHERE CASE
        WHEN is_new[ordinals[item]] IS NOT TRUE THEN false
        WHEN contents[item] IS NOT NULL THEN true
        ELSE (SELECT false FROM "public".ordu_rows
            WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                AND row_key = row_keys[item]
            FOR UPDATE)
    END
    ON CONFLICT (hash, kind, key, row_key) DO UPDATE
    SET queue = excluded.queue, due = excluded.due, is_listed = excluded.is_listed,
        bytes = excluded.bytes;

    IF array_position(contents, NULL) IS NOT NULL THEN
        -- A join could begin with the table. The second statement sees what the first locks.
        locked := ARRAY(
            SELECT (SELECT ctid FROM "public".ordu_rows
                WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                    AND row_key = row_keys[item]
                FOR UPDATE SKIP LOCKED)
            FROM unnest(array_positions(contents, NULL)) AS item WHERE is_new[ordinals[item]]
        );
        DELETE FROM "public".ordu_rows WHERE ctid = ANY (locked);
    END IF;
    COMMIT;
END $$;

-- Answers the first reads, until the rows have 16 MiB. Each gets a fence, and each row has the
-- place of its read. One statement finds the fence and the rows, so they are of one moment.
CREATE OR REPLACE PROCEDURE "public".ordu_read(
    store bigint, page_bytes bigint,
    -- So many reads come first. Each is of one row, and has only a start.
    singles integer,
    kinds text[], shards bigint[], hashes bigint[], keys bytea[],
    starts bytea[], ends bytea[], reversed boolean[], limits bigint[],
    -- Three numbers for each read: the epoch, and the epoch and the sequence of the last commit.
    OUT fences bigint[],
    OUT ordinals integer[], OUT row_keys bytea[], OUT contents bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
    answer_bytes CONSTANT bigint := 16 << 20;
    entry record;
    paged record;
    size bigint := 0;
    page_end bigint;
    -- The last of the reads that share a statement.
    shared integer := singles;
BEGIN
    -- The start of a statement costs more than a row, so these reads share one.
    FOR entry IN
        SELECT item,
            (SELECT ARRAY[epoch, last_epoch, last_sequence] AS fence FROM "public".ordu_shards
            WHERE shard = shards[item] AND kind = kinds[item]),
            (SELECT bytes FROM "public".ordu_rows
            WHERE hash = hashes[item] AND kind = kinds[item] AND key = keys[item]
                AND row_key = starts[item])
        FROM generate_series(1, singles) AS item
    LOOP
        fences := fences || coalesce(entry.fence, '{0, 0, 0}');
        CONTINUE WHEN entry.bytes IS NULL;
        ordinals := ordinals || entry.item;
        row_keys := row_keys || starts[entry.item];
        contents := contents || entry.bytes;
        size := size + length(entry.bytes);
        EXIT WHEN answer_bytes <= size;
    END LOOP;

    -- So do short ranges, such as inboxes. That statement cannot stop at the end of a page, but the
    -- limit bounds the rows that it visits in vain, and `length` does not fetch a large value.
    WHILE NOT reversed[shared + 1] AND limits[shared + 1] <= 512 LOOP
        shared := shared + 1;
    END LOOP;
    IF shared <= singles + 1 THEN
        shared := singles;
    ELSE
        FOR entry IN
            SELECT item, place, row_key, bytes,
                CASE WHEN coalesce(place, 1) = 1 THEN (
                    SELECT ARRAY[epoch, last_epoch, last_sequence] FROM "public".ordu_shards
                    WHERE shard = shards[item] AND kind = kinds[item]
                ) END AS fence
            FROM generate_series(singles + 1, shared) AS item LEFT JOIN LATERAL (
                SELECT * FROM (
                    SELECT row_key, bytes, row_number() OVER so_far AS place,
                        sum(length(row_key) + length(bytes)) OVER so_far AS total
                    FROM "public".ordu_rows
                    WHERE hash = hashes[item] AND kind = kinds[item] AND key = keys[item]
                        AND starts[item] <= row_key AND row_key < ends[item]
                    WINDOW so_far AS (ORDER BY row_key ROWS UNBOUNDED PRECEDING)
                    ORDER BY row_key LIMIT limits[item]
                ) AS visited
                WHERE total - length(row_key) - length(bytes) < page_bytes
            ) AS page ON true
        LOOP
            IF coalesce(entry.place, 1) = 1 THEN
                EXIT WHEN answer_bytes <= size;
                fences := fences || coalesce(entry.fence, '{0, 0, 0}');
            END IF;
            CONTINUE WHEN entry.row_key IS NULL;
            ordinals := ordinals || entry.item;
            row_keys := row_keys || entry.row_key;
            contents := contents || entry.bytes;
            size := size + length(entry.row_key) + length(entry.bytes);
        END LOOP;
    END IF;

    FOR item IN shared + 1..cardinality(kinds) LOOP
        EXIT WHEN answer_bytes <= size;
        page_end := size + page_bytes;
        FOR paged IN
            SELECT row_key, bytes,
                (SELECT ARRAY[epoch, last_epoch, last_sequence] AS fence FROM "public".ordu_shards
                WHERE shard = shards[item] AND kind = kinds[item])
            FROM (SELECT) AS even_without_rows LEFT JOIN (
                (SELECT row_key, bytes FROM "public".ordu_rows
                WHERE NOT reversed[item] AND hash = hashes[item] AND kind = kinds[item]
                    AND key = keys[item] AND starts[item] <= row_key AND row_key < ends[item]
                ORDER BY row_key LIMIT limits[item])
                UNION ALL
                (SELECT row_key, bytes FROM "public".ordu_rows
                WHERE reversed[item] AND hash = hashes[item] AND kind = kinds[item]
                    AND key = keys[item] AND starts[item] <= row_key AND row_key < ends[item]
                ORDER BY row_key DESC LIMIT limits[item])
            ) AS page ON true
        LOOP
            EXIT WHEN paged.row_key IS NULL;
            ordinals := ordinals || item;
            row_keys := row_keys || paged.row_key;
            contents := contents || paged.bytes;
            size := size + length(paged.row_key) + length(paged.bytes);
            EXIT WHEN page_end <= size;
        END LOOP;
        fences := fences || coalesce(paged.fence, '{0, 0, 0}');
    END LOOP;
    COMMIT;
END $$;

-- Each row has the place of its query.
CREATE OR REPLACE PROCEDURE "public".ordu_due(
    store bigint, kinds text[], shards bigint[], queues smallint[],
    untils bigint[], limits bigint[],
    after_dues bigint[], after_hashes bigint[], after_keys bytea[], after_row_keys bytea[],
    OUT ordinals integer[], OUT dues bigint[], OUT hashes bigint[], OUT keys bytea[],
    OUT row_keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    SELECT array_agg(item), array_agg(due), array_agg(hash), array_agg(key), array_agg(row_key)
    INTO ordinals, dues, hashes, keys, row_keys
    FROM generate_series(1, cardinality(kinds)) AS item, LATERAL (
        SELECT due, hash, key, row_key FROM "public".ordu_rows
        WHERE shard = shards[item] AND kind = kinds[item] AND queue = queues[item]
            AND due < untils[item]
            AND (due, hash, key, row_key)
                > (after_dues[item], after_hashes[item], after_keys[item], after_row_keys[item])
        ORDER BY due, hash, key, row_key LIMIT limits[item]
    ) AS page;
    COMMIT;
END $$;

CREATE OR REPLACE PROCEDURE "public".ordu_scan(
    store bigint, scanned_kind text, after_hash bigint, after_key bytea, most bigint,
    OUT hashes bigint[], OUT keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    SELECT array_agg(hash), array_agg(key) INTO hashes, keys FROM (
        SELECT hash, key FROM "public".ordu_rows
        WHERE is_listed AND kind = scanned_kind AND (hash + 0, key) > (after_hash, after_key)
        ORDER BY hash + 0, key LIMIT most
    ) AS page;
    COMMIT;
END $$;

CREATE OR REPLACE PROCEDURE "public".ordu_kinds(store bigint, OUT kinds text[])
LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    SELECT array_agg(DISTINCT kind) INTO kinds FROM "public".ordu_shards;
    COMMIT;
END $$;

-- A page ends with the row that reaches 8 MB.
CREATE OR REPLACE PROCEDURE "public".ordu_export(
    store bigint, after_hash bigint, after_kind text, after_key bytea, after_row_key bytea,
    most bigint,
    OUT kinds text[], OUT hashes bigint[], OUT keys bytea[], OUT row_keys bytea[],
    OUT contents bytea[], OUT queues smallint[], OUT dues bigint[], OUT listed boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    SELECT array_agg(kind), array_agg(hash), array_agg(key), array_agg(row_key), array_agg(bytes),
        array_agg(queue), array_agg(due), array_agg(is_listed)
    INTO kinds, hashes, keys, row_keys, contents, queues, dues, listed
    FROM (
        SELECT *, sum(length(bytes)) OVER (ORDER BY hash, kind, key, row_key) AS size
        FROM (
            SELECT * FROM "public".ordu_rows
            WHERE (hash, kind, key, row_key) > (after_hash, after_kind, after_key, after_row_key)
            ORDER BY hash, kind, key, row_key LIMIT most
        ) AS page
    ) AS sized
    WHERE size - length(bytes) < 8000000;
    COMMIT;
END $$;

-- Waits for no heartbeat but its own, so two nodes that remove each other's do not deadlock.
CREATE OR REPLACE PROCEDURE "public".ordu_heartbeat(
    store bigint, own bigint, own_heartbeat bytea, removed bigint[],
    OUT members bigint[], OUT heartbeats bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    IF own IS NOT NULL THEN
        INSERT INTO "public".ordu_heartbeats VALUES (own, own_heartbeat)
        ON CONFLICT (member) DO UPDATE SET heartbeat = excluded.heartbeat;
    END IF;
    DELETE FROM "public".ordu_heartbeats WHERE member = ANY (ARRAY(
        SELECT member FROM "public".ordu_heartbeats WHERE member = ANY (removed)
        FOR UPDATE SKIP LOCKED
    ));
    -- Of two nodes that start at the same moment, at least one sees the other.
    COMMIT;
    SELECT array_agg(member), array_agg(heartbeat) INTO members, heartbeats
    FROM "public".ordu_heartbeats;
    COMMIT;
END $$;

UPDATE ordu_manifest SET id = 7 # ordu_database(), cluster = 'ordu', shards = 1;
INSERT INTO ordu_shards VALUES (0, 'tally', 1, 1, 1, 1);
INSERT INTO ordu_rows VALUES (1374969789, 0, 5, 3, false, 'tally', 'ordu', 'row', 'xyz');
