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
