-- The first migration on Citus. Databases have run it, so a change belongs in a later one.
-- This table comes first. Concurrent creators wait here, and all but one fail.
CREATE TABLE @schema@.ordu_manifest (
    version integer PRIMARY KEY,
    -- These are null until the first `ordu_prepare`.
    id bigint,
    cluster text,
    shards bigint
);

INSERT INTO @schema@.ordu_manifest (version) VALUES (1);

-- `ordu_take_slot` locks these rows. They never change.
CREATE TABLE @schema@.ordu_slots (slot integer PRIMARY KEY);

INSERT INTO @schema@.ordu_slots SELECT generate_series(0, 255);

CREATE TABLE @schema@.ordu_shards (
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
CREATE UNLOGGED TABLE @schema@.ordu_heartbeats (
    member bigint PRIMARY KEY, heartbeat bytea NOT NULL
);

-- The free space lets an update stay in its page, and leave the indexes alone. By default, a
-- vacuum would wait until a fifth of the table is dead.
CREATE TABLE @schema@.ordu_rows (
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
    ALTER TABLE @schema@.ordu_rows ALTER bytes SET COMPRESSION lz4;
EXCEPTION WHEN feature_not_supported THEN
    -- The server was built without lz4.
    NULL;
END $$;

CREATE INDEX ordu_due_rows ON @schema@.ordu_rows (shard, kind, queue, due, hash, key, row_key)
WHERE due IS NOT NULL;

-- The primary key has the order of `hash`, but not that of `hash + 0`. So no plan for a scan takes
-- it, and passes over the rows that are not listed.
CREATE INDEX ordu_listed_rows ON @schema@.ordu_rows (kind, (hash + 0), key) WHERE is_listed;
-- The id of a store depends on the number of its database, so that a copy is another store. A
-- session never changes its database, so a plan can keep the result.
CREATE OR REPLACE FUNCTION @schema@.ordu_database() RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT oid::bigint FROM pg_database WHERE datname = current_database()
$$;

-- A commit becomes visible without the synchronous standby if its wait is cancelled, or if the
-- server restarts. The lock of a row is written to the log. So a transaction with a slot ends only
-- when the standby has all that it has seen, even if it changes nothing.
--
-- A backend that waits for the standby does not notice that its client has left. The slots keep
-- such backends from taking more than half of all connections.
CREATE OR REPLACE FUNCTION @schema@.ordu_take_slot() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    slots integer := least((current_setting('max_connections')::integer + 1) / 2, 256);
BEGIN
    PERFORM FROM @schema@.ordu_slots WHERE slot < slots LIMIT 1 FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        PERFORM FROM @schema@.ordu_slots WHERE slot = pg_backend_pid() % slots FOR UPDATE;
    END IF;
    IF NOT FOUND THEN
        RAISE 'the table of slots has lost rows' USING ERRCODE = 'no_data_found';
    END IF;
    -- Only a warning tells the client of a cancelled wait.
    RETURN set_config('client_min_messages', 'warning', true);
END $$;

-- Applies the settings that all procedures need, to the transaction or to the whole session.
CREATE OR REPLACE FUNCTION @schema@.ordu_configure(is_local boolean) RETURNS text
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
CREATE OR REPLACE FUNCTION @schema@.ordu_begin(store bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ignored text;
BEGIN
    IF current_setting('ordu.is_configured', true) IS DISTINCT FROM 'on' THEN
        ignored := @schema@.ordu_configure(true);
    END IF;
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'OR001';
    END IF;
    PERFORM FROM @schema@.ordu_manifest
    WHERE store IS NULL OR id = store # @schema@.ordu_database();
    IF NOT FOUND THEN
        RAISE 'its URL now leads to another store' USING ERRCODE = 'OR002';
    END IF;
    IF current_setting('synchronous_standby_names') <> '' THEN
        ignored := @schema@.ordu_take_slot();
    END IF;
    RETURN ignored;
END $$;

-- Each procedure below is one operation, and its arrays have one element for each item. It ends
-- with COMMIT, so it holds no lock and no snapshot when the server turns to the client again.

CREATE OR REPLACE PROCEDURE @schema@.ordu_prepare(
    store bigint, new_id bigint, new_cluster text, new_shards bigint,
    OUT kept_id bigint, OUT kept_cluster text, OUT kept_shards bigint
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    IF EXISTS (SELECT FROM @schema@.ordu_manifest WHERE id IS NULL) THEN
        UPDATE @schema@.ordu_manifest
        SET id = new_id # @schema@.ordu_database(), cluster = new_cluster, shards = new_shards
        WHERE id IS NULL;
    END IF;
    SELECT id # @schema@.ordu_database(), cluster, shards INTO kept_id, kept_cluster, kept_shards
    FROM @schema@.ordu_manifest;
    COMMIT;
END $$;

-- Waits for no heartbeat but its own, so two nodes that remove each other's do not deadlock.
CREATE OR REPLACE PROCEDURE @schema@.ordu_heartbeat(
    store bigint, own bigint, own_heartbeat bytea, removed bigint[],
    OUT members bigint[], OUT heartbeats bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    IF own IS NOT NULL THEN
        INSERT INTO @schema@.ordu_heartbeats VALUES (own, own_heartbeat)
        ON CONFLICT (member) DO UPDATE SET heartbeat = excluded.heartbeat;
    END IF;
    DELETE FROM @schema@.ordu_heartbeats WHERE member = ANY (ARRAY(
        SELECT member FROM @schema@.ordu_heartbeats WHERE member = ANY (removed)
        FOR UPDATE SKIP LOCKED
    ));
    -- Of two nodes that start at the same moment, at least one sees the other.
    COMMIT;
    SELECT array_agg(member), array_agg(heartbeat) INTO members, heartbeats
    FROM @schema@.ordu_heartbeats;
    COMMIT;
END $$;
-- The operations on shards and rows, for a store in partitions. They are plain PostgreSQL.
--
-- A partition has the shards with one number, of all kinds. The column `shard` holds its
-- distribution value, and each statement names one table and one such value by a plain variable.
-- Citus plans only such statements once, and runs them without a round trip.
--
-- Each procedure takes the arguments of its twin in one_server.sql, after two more: `partitions`
-- lists all that it touches, and `anchor` is the first one, by which a coordinator forwards the
-- call.

ALTER TABLE @schema@.ordu_rows DROP CONSTRAINT "ordu_rows_pkey",
    ADD PRIMARY KEY (hash, kind, key, row_key, shard);

-- The distribution value of each shard number; null until the tables are distributed.
ALTER TABLE @schema@.ordu_manifest ADD partitions bigint[];

-- Tells each server to which store its partitions belong. The manifest stays on the coordinator.
CREATE TABLE @schema@.ordu_partitions (shard bigint PRIMARY KEY, store_id bigint NOT NULL);

-- Distributes the tables of a store that has just got its manifest. Returns null before that.
CREATE PROCEDURE @schema@.ordu_partition(OUT store bigint, OUT chosen bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    count integer;
    part bigint;
BEGIN
    -- Other nodes wait here until the first one has finished.
    SET LOCAL lock_timeout = 0;
    SET LOCAL synchronous_commit = on;
    SELECT id, shards, partitions INTO store, count, chosen FROM @schema@.ordu_manifest FOR UPDATE;
    IF store IS NOT NULL AND chosen IS NULL THEN
        chosen := @schema@.ordu_distribute(count);
        FOREACH part IN ARRAY chosen LOOP
            INSERT INTO @schema@.ordu_partitions VALUES (part, store);
        END LOOP;
        UPDATE @schema@.ordu_manifest SET partitions = chosen;
    END IF;
    COMMIT;
END $$;

-- Fails unless this server has all `partitions` of the store, and applies the settings here.
CREATE FUNCTION @schema@.ordu_enter(anchor bigint, partitions bigint[], store bigint) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    ignored text := set_config('client_min_messages', 'warning', true);
BEGIN
    IF current_setting('ordu.is_configured', true) IS DISTINCT FROM 'on' THEN
        ignored := @schema@.ordu_configure(true);
    END IF;
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'OR001';
    END IF;
    ignored := @schema@.ordu_require_local(partitions);
    PERFORM store_id FROM @schema@.ordu_partitions WHERE shard = anchor AND store_id = store;
    IF NOT FOUND THEN
        RAISE 'its URL now leads to another store' USING ERRCODE = 'OR002';
    END IF;
    IF current_setting('synchronous_standby_names') <> '' THEN
        ignored := @schema@.ordu_wait_for_standby();
    END IF;
    RETURN ignored;
END $$;

-- Does the job of the slots in common.sql, whose table only the coordinator has.
CREATE FUNCTION @schema@.ordu_wait_for_standby() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    slots integer := (current_setting('max_connections')::integer + 1) / 2;
    -- "ordu" in ASCII.
    lock_class CONSTANT integer := 1869767797;
BEGIN
    PERFORM FROM generate_series(0, slots - 1) AS slot
    WHERE pg_try_advisory_xact_lock(lock_class, slot) LIMIT 1;
    IF NOT FOUND THEN
        PERFORM pg_advisory_xact_lock(lock_class, pg_backend_pid() % slots);
    END IF;
    RETURN pg_logical_emit_message(true, 'ordu', '')::text;
END $$;

CREATE PROCEDURE @schema@.ordu_ping(
    anchor bigint, partitions bigint[], store bigint, OUT is_writable boolean
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
BEGIN
    is_writable := current_setting('transaction_read_only') = 'off';
    COMMIT;
END $$;

-- A partition can move while a write waits for its lock. So each procedure that writes checks again
-- before it commits, and no transaction ever spans two servers.
CREATE PROCEDURE @schema@.ordu_open(
    anchor bigint, partitions bigint[], store bigint, kinds text[], shards bigint[], step bigint,
    OUT epochs bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    this_kind text;
    opened bigint;
BEGIN
    FOR item IN 1..cardinality(kinds) LOOP
        part := shards[item];
        this_kind := kinds[item];
        INSERT INTO @schema@.ordu_shards AS kept (kind, shard, epoch, sequence)
        VALUES (this_kind, part, step, 0)
        ON CONFLICT (shard, kind) DO UPDATE SET epoch = kept.epoch + excluded.epoch, sequence = 0
        RETURNING epoch INTO opened;
        epochs[item] := opened;
    END LOOP;
    ignored := @schema@.ordu_require_local(partitions);
    COMMIT;
END $$;

CREATE FUNCTION @schema@.ordu_accepts(
    part bigint, this_kind text, this_epoch bigint, this_sequence bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM epoch FROM @schema@.ordu_shards
    WHERE shard = part AND kind = this_kind AND epoch = this_epoch AND this_sequence - 1 <= sequence;
    RETURN FOUND;
END $$;

CREATE PROCEDURE @schema@.ordu_check(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], shards bigint[], epochs bigint[], sequences bigint[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
BEGIN
    FOR item IN 1..cardinality(kinds) LOOP
        accepted[item] :=
            @schema@.ordu_accepts(shards[item], kinds[item], epochs[item], sequences[item]);
    END LOOP;
    COMMIT;
END $$;

-- Returns whether the commit is the next one of its shard, and makes it the last one then.
CREATE FUNCTION @schema@.ordu_advance(
    part bigint, this_kind text, this_epoch bigint, this_sequence bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    UPDATE @schema@.ordu_shards
    SET sequence = this_sequence, last_epoch = this_epoch, last_sequence = this_sequence
    WHERE shard = part AND kind = this_kind AND epoch = this_epoch AND sequence = this_sequence - 1;
    RETURN FOUND;
END $$;

CREATE FUNCTION @schema@.ordu_get(
    part bigint, this_kind text, this_hash bigint, this_key bytea, this_row bytea, OUT content bytea
) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT bytes INTO content FROM @schema@.ordu_rows
    WHERE shard = part AND hash = this_hash AND kind = this_kind AND key = this_key
        AND row_key = this_row;
END $$;

-- Without `content`, it removes the row.
CREATE FUNCTION @schema@.ordu_write(
    part bigint, this_kind text, this_hash bigint, this_key bytea, this_row bytea, content bytea,
    this_queue smallint, this_due bigint, listed boolean
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF content IS NULL THEN
        DELETE FROM @schema@.ordu_rows
        WHERE shard = part AND hash = this_hash AND kind = this_kind AND key = this_key
            AND row_key = this_row;
    ELSE
        INSERT INTO @schema@.ordu_rows
            (hash, shard, queue, due, is_listed, kind, key, row_key, bytes)
        VALUES (this_hash, part, this_queue, this_due, listed, this_kind, this_key, this_row, content)
        ON CONFLICT (hash, kind, key, row_key, shard) DO UPDATE
        SET queue = excluded.queue, due = excluded.due, is_listed = excluded.is_listed,
            bytes = excluded.bytes;
    END IF;
    RETURN '';
END $$;

-- The writes are those within the partition of their commit. All others come as entries.
CREATE PROCEDURE @schema@.ordu_commit(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], shards bigint[], epochs bigint[], sequences bigint[], is_check boolean[],
    ordinals integer[], row_kinds text[], row_shards bigint[], hashes bigint[], keys bytea[],
    row_keys bytea[], contents bytea[], queues smallint[], dues bigint[], listed boolean[],
    expected integer[],
    -- Each entry has the place of its commit.
    senders integer[], receivers bigint[], stamps bytea[], payloads bytea[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    is_new boolean[];
    lacking integer[] := '{}';
    wanted integer;
BEGIN
    FOREACH wanted IN ARRAY expected LOOP
        IF @schema@.ordu_get(
            row_shards[wanted], row_kinds[wanted], hashes[wanted], keys[wanted], row_keys[wanted]
        ) IS NULL THEN
            lacking := lacking || ordinals[wanted];
        END IF;
    END LOOP;

    FOR item IN 1..cardinality(kinds) LOOP
        is_new[item] := false;
        IF NOT is_check[item] AND item <> ALL (lacking) THEN
            is_new[item] :=
                @schema@.ordu_advance(shards[item], kinds[item], epochs[item], sequences[item]);
        END IF;
        -- A retry is accepted if the commit after it would be.
        accepted[item] := is_new[item] OR @schema@.ordu_accepts(
            shards[item], kinds[item], epochs[item], sequences[item] + (NOT is_check[item])::integer
        );
    END LOOP;

    FOR item IN 1..cardinality(ordinals) LOOP
        CONTINUE WHEN NOT is_new[ordinals[item]];
        ignored := @schema@.ordu_write(
            row_shards[item], row_kinds[item], hashes[item], keys[item], row_keys[item],
            contents[item], queues[item], dues[item], listed[item]
        );
    END LOOP;

    FOR item IN 1..cardinality(senders) LOOP
        CONTINUE WHEN NOT is_new[senders[item]];
        ignored := @schema@.ordu_post(
            shards[senders[item]], kinds[senders[item]], receivers[item], stamps[item],
            payloads[item]
        );
    END LOOP;
    ignored := @schema@.ordu_require_local(partitions);
    COMMIT;
END $$;

-- Reads one row if `high` is null. All statements of a stable function see the same moment.
CREATE FUNCTION @schema@.ordu_page(
    part bigint, this_kind text, this_hash bigint, this_key bytea, low bytea, high bytea,
    is_reversed boolean, most bigint, page_bytes bigint,
    OUT fence bigint[], OUT row_keys bytea[], OUT contents bytea[], OUT size bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- Citus collects all rows of a statement before it returns the first one, and a page can be
    -- full after one large row. So the steps begin small.
    step bigint := 32;
    page refcursor;
    this_row bytea;
    content bytea;
BEGIN
    SELECT ARRAY[epoch, last_epoch, last_sequence] INTO fence FROM @schema@.ordu_shards
    WHERE shard = part AND kind = this_kind;
    fence := coalesce(fence, '{0, 0, 0}');
    row_keys := '{}';
    contents := '{}';
    size := 0;
    IF high IS NULL THEN
        content := @schema@.ordu_get(part, this_kind, this_hash, this_key, low);
        IF content IS NOT NULL THEN
            row_keys := ARRAY[low];
            contents := ARRAY[content];
            size := length(content);
        END IF;
        RETURN;
    END IF;

    WHILE cardinality(row_keys) < most LOOP
        step := least(step, most - cardinality(row_keys));
        IF is_reversed THEN
            OPEN page NO SCROLL FOR SELECT row_key, bytes FROM @schema@.ordu_rows
            WHERE shard = part AND hash = this_hash AND kind = this_kind AND key = this_key
                AND low <= row_key AND row_key < high
            ORDER BY row_key DESC LIMIT step;
        ELSE
            OPEN page NO SCROLL FOR SELECT row_key, bytes FROM @schema@.ordu_rows
            WHERE shard = part AND hash = this_hash AND kind = this_kind AND key = this_key
                AND low <= row_key AND row_key < high
            ORDER BY row_key LIMIT step;
        END IF;
        FOR taken IN 1..step LOOP
            FETCH page INTO this_row, content;
            EXIT WHEN this_row IS NULL;
            row_keys := row_keys || this_row;
            contents := contents || content;
            size := size + length(this_row) + length(content);
            EXIT WHEN page_bytes <= size;
        END LOOP;
        CLOSE page;
        EXIT WHEN this_row IS NULL OR page_bytes <= size;
        IF is_reversed THEN
            high := this_row;
        ELSE
            low := this_row || decode('00', 'hex');
        END IF;
        step := 2 * step;
    END LOOP;
END $$;

CREATE PROCEDURE @schema@.ordu_read(
    anchor bigint, partitions bigint[], store bigint, page_bytes bigint, singles integer,
    kinds text[], shards bigint[], hashes bigint[], keys bytea[],
    starts bytea[], ends bytea[], reversed boolean[], limits bigint[],
    OUT fences bigint[], OUT ordinals integer[], OUT row_keys bytea[], OUT contents bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    page record;
    size bigint := 0;
    element bytea;
BEGIN
    FOR item IN 1..cardinality(kinds) LOOP
        page := @schema@.ordu_page(
            shards[item], kinds[item], hashes[item], keys[item], starts[item], ends[item],
            reversed[item], limits[item], page_bytes
        );
        fences := fences || page.fence;
        -- Only the append of a single element works in place.
        FOREACH element IN ARRAY page.row_keys LOOP
            ordinals := ordinals || item;
            row_keys := row_keys || element;
        END LOOP;
        FOREACH element IN ARRAY page.contents LOOP
            contents := contents || element;
        END LOOP;
        size := size + page.size;
        EXIT WHEN 16 << 20 <= size;
    END LOOP;
    COMMIT;
END $$;

CREATE PROCEDURE @schema@.ordu_due(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], shards bigint[], queues smallint[], untils bigint[], limits bigint[],
    after_dues bigint[], after_hashes bigint[], after_keys bytea[], after_row_keys bytea[],
    OUT ordinals integer[], OUT dues bigint[], OUT hashes bigint[], OUT keys bytea[],
    OUT row_keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    entry record;
BEGIN
    FOR item IN 1..cardinality(kinds) LOOP
        DECLARE
            part bigint := shards[item];
            this_kind text := kinds[item];
            this_queue smallint := queues[item];
            until bigint := untils[item];
            most bigint := limits[item];
            after_due bigint := after_dues[item];
            after_hash bigint := after_hashes[item];
            after_key bytea := after_keys[item];
            after_row bytea := after_row_keys[item];
        BEGIN
            FOR entry IN
                SELECT due, hash, key, row_key FROM @schema@.ordu_rows
                WHERE shard = part AND kind = this_kind AND queue = this_queue AND due < until
                    AND (due, hash, key, row_key) > (after_due, after_hash, after_key, after_row)
                ORDER BY due, hash, key, row_key LIMIT most
            LOOP
                ordinals := ordinals || item;
                dues := dues || entry.due;
                hashes := hashes || entry.hash;
                keys := keys || entry.key;
                row_keys := row_keys || entry.row_key;
            END LOOP;
        END;
    END LOOP;
    COMMIT;
END $$;

-- This procedure and the next two visit `partitions` in the given order, which is that of hashes.
CREATE PROCEDURE @schema@.ordu_scan(
    anchor bigint, partitions bigint[], store bigint,
    scanned_kind text, after_hash bigint, after_key bytea, most bigint,
    OUT hashes bigint[], OUT keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    entry record;
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        FOR entry IN
            SELECT hash, key FROM @schema@.ordu_rows
            WHERE shard = part AND is_listed AND kind = scanned_kind
                AND (hash + 0, key) > (after_hash, after_key)
            ORDER BY hash + 0, key LIMIT most
        LOOP
            hashes := hashes || entry.hash;
            keys := keys || entry.key;
            most := most - 1;
        END LOOP;
        EXIT WHEN most = 0;
    END LOOP;
    COMMIT;
END $$;

CREATE PROCEDURE @schema@.ordu_kinds(
    anchor bigint, partitions bigint[], store bigint, OUT kinds text[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    opened text[];
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        SELECT array_agg(kind) INTO opened FROM @schema@.ordu_shards WHERE shard = part;
        kinds := ARRAY(SELECT DISTINCT unnest(kinds || opened));
    END LOOP;
    COMMIT;
END $$;

CREATE PROCEDURE @schema@.ordu_export(
    anchor bigint, partitions bigint[], store bigint,
    after_hash bigint, after_kind text, after_key bytea, after_row_key bytea, most bigint,
    OUT kinds text[], OUT hashes bigint[], OUT keys bytea[], OUT row_keys bytea[],
    OUT contents bytea[], OUT queues smallint[], OUT dues bigint[], OUT listed boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    entry record;
    size bigint := 0;
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        FOR entry IN
            SELECT kind, hash, key, row_key, bytes, queue, due, is_listed FROM @schema@.ordu_rows
            WHERE shard = part
                AND (hash, kind, key, row_key) > (after_hash, after_kind, after_key, after_row_key)
            ORDER BY hash, kind, key, row_key LIMIT most
        LOOP
            kinds := kinds || entry.kind;
            hashes := hashes || entry.hash;
            keys := keys || entry.key;
            row_keys := row_keys || entry.row_key;
            contents := contents || entry.bytes;
            queues := queues || entry.queue;
            dues := dues || entry.due;
            listed := listed || entry.is_listed;
            size := size + length(entry.bytes);
            EXIT WHEN 8000000 <= size;
        END LOOP;
        EXIT WHEN kinds IS NOT NULL;
    END LOOP;
    COMMIT;
END $$;
-- The two ends of the channels between partitions. partitions/channel.rs explains the protocol.

-- Lies with the sender. The last acknowledged row of each channel stays, without its payload.
CREATE TABLE @schema@.ordu_outbox (
    shard bigint,
    receiver bigint,
    kind text COLLATE "C",
    stamp bytea,
    payload bytea,
    PRIMARY KEY (shard, receiver, kind, stamp)
) WITH (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.02);

-- Lies with the receiver. A mark is the stamp of the last entry that has arrived, and never
-- expires.
CREATE TABLE @schema@.ordu_marks (
    shard bigint,
    sender bigint,
    kind text COLLATE "C",
    mark bytea NOT NULL,
    PRIMARY KEY (shard, sender, kind)
) WITH (fillfactor = 50);

CREATE FUNCTION @schema@.ordu_post(
    part bigint, this_kind text, this_receiver bigint, this_stamp bytea, this_payload bytea
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO @schema@.ordu_outbox
    VALUES (part, this_receiver, this_kind, this_stamp, this_payload);
    RETURN '';
END $$;

-- Returns up to `most` rows from the head of each channel, until they have 4 MiB together. The
-- first `answered` channels have been read, and the last of them only in part if the answer is
-- full.
CREATE PROCEDURE @schema@.ordu_fetch(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], senders bigint[], receivers bigint[], most bigint,
    OUT answered integer, OUT is_full boolean,
    OUT ordinals integer[], OUT stamps bytea[], OUT payloads bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    size bigint := 0;
    entry record;
BEGIN
    is_full := false;
    FOR item IN 1..cardinality(kinds) LOOP
        DECLARE
            part bigint := senders[item];
            this_kind text := kinds[item];
            this_receiver bigint := receivers[item];
        BEGIN
            FOR entry IN
                SELECT stamp, payload FROM @schema@.ordu_outbox
                WHERE shard = part AND receiver = this_receiver AND kind = this_kind
                ORDER BY stamp LIMIT most
            LOOP
                ordinals := ordinals || item;
                stamps := stamps || entry.stamp;
                payloads := payloads || entry.payload;
                size := size + coalesce(length(entry.payload), 0);
                is_full := 4 << 20 <= size;
                EXIT WHEN is_full;
            END LOOP;
        END;
        answered := item;
        EXIT WHEN is_full;
    END LOOP;
    COMMIT;
END $$;

-- Compares and sets the mark of each channel, and applies its writes if that succeeds. Returns the
-- marks that the channels have afterwards. Locks the channels and then the rows in the given order.
CREATE PROCEDURE @schema@.ordu_deliver(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], senders bigint[], receivers bigint[], old_marks bytea[], new_marks bytea[],
    ordinals integer[], row_kinds text[], row_shards bigint[], hashes bigint[], keys bytea[],
    row_keys bytea[], contents bytea[], queues smallint[], dues bigint[], listed boolean[],
    OUT marks bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    is_new boolean[];
BEGIN
    FOR item IN 1..cardinality(kinds) LOOP
        DECLARE
            part bigint := receivers[item];
            this_kind text := kinds[item];
            this_sender bigint := senders[item];
            old_mark bytea := old_marks[item];
            new_mark bytea := new_marks[item];
        BEGIN
            IF old_mark = '' THEN
                INSERT INTO @schema@.ordu_marks VALUES (part, this_sender, this_kind, old_mark)
                ON CONFLICT DO NOTHING;
            END IF;
            UPDATE @schema@.ordu_marks SET mark = new_mark
            WHERE shard = part AND sender = this_sender AND kind = this_kind AND mark = old_mark;
            is_new[item] := FOUND;
            IF NOT FOUND THEN
                SELECT mark INTO new_mark FROM @schema@.ordu_marks
                WHERE shard = part AND sender = this_sender AND kind = this_kind;
            END IF;
            marks[item] := coalesce(new_mark, '');
        END;
    END LOOP;

    FOR item IN 1..cardinality(ordinals) LOOP
        CONTINUE WHEN NOT is_new[ordinals[item]];
        ignored := @schema@.ordu_write(
            row_shards[item], row_kinds[item], hashes[item], keys[item], row_keys[item],
            contents[item], queues[item], dues[item], listed[item]
        );
    END LOOP;
    ignored := @schema@.ordu_require_local(partitions);
    COMMIT;
END $$;

-- Trims each channel up to its mark, and returns null for it. If the sender does not know that
-- mark, it returns the stamp after which the channel can resume: the last one before the mark in
-- the same epoch, or else the last acknowledged one.
CREATE PROCEDURE @schema@.ordu_acknowledge(
    anchor bigint, partitions bigint[], store bigint,
    kinds text[], senders bigint[], receivers bigint[], marks bytea[],
    OUT resumptions bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
BEGIN
    -- A crash can undo a trim without harm, because the mark rejects those entries.
    ignored := set_config('synchronous_commit', 'off', true);
    FOR item IN 1..cardinality(kinds) LOOP
        DECLARE
            part bigint := senders[item];
            this_kind text := kinds[item];
            this_receiver bigint := receivers[item];
            this_mark bytea := marks[item];
            its_epoch bytea := substring(this_mark FOR 8);
            resumption bytea;
        BEGIN
            resumptions[item] := NULL;
            UPDATE @schema@.ordu_outbox SET payload = NULL
            WHERE shard = part AND receiver = this_receiver AND kind = this_kind
                AND stamp = this_mark;
            IF FOUND THEN
                DELETE FROM @schema@.ordu_outbox
                WHERE shard = part AND receiver = this_receiver AND kind = this_kind
                    AND stamp < this_mark;
                CONTINUE;
            END IF;
            SELECT stamp INTO resumption FROM @schema@.ordu_outbox
            WHERE shard = part AND receiver = this_receiver AND kind = this_kind
                AND (payload IS NULL OR stamp BETWEEN its_epoch AND this_mark)
            ORDER BY stamp DESC LIMIT 1;
            -- Otherwise another relay has trimmed further.
            IF coalesce(resumption, '') < this_mark THEN
                resumptions[item] := coalesce(resumption, '');
            END IF;
        END;
    END LOOP;
    ignored := @schema@.ordu_require_local(partitions);
    COMMIT;
END $$;

-- Lists the channels from `partitions` to `others`. Each has its last stamp, or null if entries
-- wait.
CREATE PROCEDURE @schema@.ordu_outgoing(
    anchor bigint, partitions bigint[], store bigint, others bigint[],
    OUT kinds text[], OUT senders bigint[], OUT receivers bigint[], OUT stamps bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    entry record;
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        FOR entry IN
            SELECT receiver, kind, count(payload) AS waiting,
                string_agg(stamp, '') FILTER (WHERE payload IS NULL) AS acknowledged
            FROM @schema@.ordu_outbox WHERE shard = part AND receiver = ANY (others)
            GROUP BY receiver, kind
        LOOP
            kinds := kinds || entry.kind;
            senders := senders || part;
            receivers := receivers || entry.receiver;
            stamps := stamps || CASE entry.waiting WHEN 0 THEN entry.acknowledged END;
        END LOOP;
    END LOOP;
    COMMIT;
END $$;

-- Lists the channels from `others` to `partitions`, each with its mark.
CREATE PROCEDURE @schema@.ordu_incoming(
    anchor bigint, partitions bigint[], store bigint, others bigint[],
    OUT kinds text[], OUT senders bigint[], OUT receivers bigint[], OUT stamps bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_enter(anchor, partitions, store);
    part bigint;
    entry record;
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        FOR entry IN
            SELECT sender, kind, mark FROM @schema@.ordu_marks
            WHERE shard = part AND sender = ANY (others) AND mark <> ''
        LOOP
            kinds := kinds || entry.kind;
            senders := senders || entry.sender;
            receivers := receivers || part;
            stamps := stamps || entry.mark;
        END LOOP;
    END LOOP;
    COMMIT;
END $$;
-- All that a store in partitions asks of Citus.

CREATE FUNCTION @schema@.ordu_require_local(partitions bigint[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    part bigint;
    shard_ids bigint[];
BEGIN
    FOREACH part IN ARRAY partitions LOOP
        shard_ids := shard_ids
            || get_shard_id_for_distribution_column($name$@schema@.ordu_shards$name$, part);
    END LOOP;
    PERFORM FROM pg_dist_placement
    WHERE shardid = ANY (shard_ids) AND groupid <> (SELECT groupid FROM pg_dist_local_group);
    IF FOUND THEN
        RAISE 'a partition has moved to another server' USING ERRCODE = 'OR003';
    END IF;
    RETURN '';
END $$;

-- Returns the server of each partition. The coordinator and all workers know them.
CREATE PROCEDURE @schema@.ordu_locate(
    located bigint[], OUT servers integer[], OUT hosts text[], OUT ports integer[]
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT array_agg(groupid ORDER BY place), array_agg(nodename ORDER BY place),
        array_agg(nodeport ORDER BY place)
    INTO servers, hosts, ports
    FROM (
        SELECT place,
            get_shard_id_for_distribution_column($name$@schema@.ordu_shards$name$, part) AS shardid
        FROM unnest(located) WITH ORDINALITY AS given(part, place)
    ) AS shards JOIN pg_dist_placement USING (shardid) JOIN pg_dist_node USING (groupid)
    WHERE noderole = 'primary';
    COMMIT;
END $$;

-- Gives each partition a Citus shard of its own, and returns the distribution values. Partitions
-- with adjacent numbers begin on the same worker. Each value ends with the four digits of its
-- number.
CREATE FUNCTION @schema@.ordu_distribute(count integer, OUT chosen bigint[]) LANGUAGE plpgsql AS $$
DECLARE
    leader CONSTANT text := $name$@schema@.ordu_shards$name$;
    shard_id bigint;
    candidate bigint;
BEGIN
    SET LOCAL citus.shard_replication_factor = 1;
    SET LOCAL citus.multi_shard_modify_mode = sequential;
    PERFORM create_distributed_table(leader, 'shard', shard_count => count, colocate_with => 'none');
    PERFORM create_distributed_table(name, 'shard', colocate_with => leader)
    FROM unnest(ARRAY[
        $name$@schema@.ordu_partitions$name$, $name$@schema@.ordu_rows$name$,
        $name$@schema@.ordu_outbox$name$, $name$@schema@.ordu_marks$name$
    ]) AS name;
    PERFORM create_distributed_function(oid, 'anchor', colocate_with => leader) FROM pg_proc
    WHERE pronamespace = $name$@schema@$name$::regnamespace AND proname LIKE 'ordu%'
        AND prokind = 'p' AND proargnames[1] = 'anchor';

    chosen := '{}';
    FOR shard_id IN
        SELECT shardid FROM pg_dist_shard JOIN pg_dist_placement USING (shardid)
        WHERE logicalrelid = leader::regclass ORDER BY groupid, shardid
    LOOP
        candidate := cardinality(chosen);
        WHILE get_shard_id_for_distribution_column(leader, candidate) <> shard_id LOOP
            candidate := candidate + 10000;
        END LOOP;
        chosen := chosen || candidate;
    END LOOP;
END $$;
