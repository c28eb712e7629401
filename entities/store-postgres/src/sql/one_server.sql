-- The operations on shards and rows, for a store on one server.

-- Locks the shards in the given order.
CREATE OR REPLACE PROCEDURE @schema@.ordu_open(
    store bigint, kinds text[], shards bigint[], step bigint, OUT epochs bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    WITH opened AS (
        INSERT INTO @schema@.ordu_shards AS old (kind, shard, epoch, sequence)
        SELECT kind, shard, step, 0 FROM unnest(kinds, shards) AS given(kind, shard)
        ON CONFLICT (shard, kind) DO UPDATE SET epoch = old.epoch + step, sequence = 0
        RETURNING epoch
    )
    SELECT ARRAY(SELECT epoch FROM opened) INTO epochs;
    COMMIT;
END $$;

-- Locks no shard.
CREATE OR REPLACE PROCEDURE @schema@.ordu_check(
    store bigint, kinds text[], shards bigint[], epochs bigint[], sequences bigint[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    accepted := ARRAY(
        SELECT (SELECT true FROM @schema@.ordu_shards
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
CREATE OR REPLACE PROCEDURE @schema@.ordu_commit(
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
    ignored text := @schema@.ordu_begin(store);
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
            WHERE (SELECT true FROM @schema@.ordu_rows
                WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                    AND row_key = row_keys[item]) IS NULL
        );
    END IF;

    -- For a single commit, the plain statement in the loop is a third cheaper.
    IF 1 < cardinality(kinds) THEN
        -- This is an update, because only shards that exist get this far.
        WITH updated AS (
            INSERT INTO @schema@.ordu_shards AS stored (shard, kind, epoch, sequence)
            SELECT shards[item], kinds[item], epochs[item],
                CASE WHEN item = ANY (lacking) THEN -1 ELSE sequences[item] END
            FROM generate_series(1, cardinality(kinds)) AS item
            WHERE NOT is_check[item] AND epochs[item] = (
                SELECT epoch FROM @schema@.ordu_shards WHERE shard = shards[item] AND kind = kinds[item]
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
            PERFORM FROM @schema@.ordu_shards
            WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                AND sequences[item] - 1 <= sequence;
        ELSE
            UPDATE @schema@.ordu_shards
            SET sequence = sequences[item], last_epoch = epoch, last_sequence = sequences[item]
            WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                AND sequence = sequences[item] - 1 AND item <> ALL (lacking);
            is_new[item] := FOUND;
            IF NOT FOUND THEN
                -- A repetition also writes, so that it waits for the synchronous replicas.
                UPDATE @schema@.ordu_shards SET sequence = sequence
                WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
                    AND sequences[item] <= sequence;
            END IF;
        END IF;
        accepted[item] := FOUND;
    END LOOP;

    -- A removal only locks its row here, at its place between the other writes.
    INSERT INTO @schema@.ordu_rows (hash, shard, queue, due, is_listed, kind, key, row_key, bytes)
    SELECT hashes[item], row_shards[item], queues[item], dues[item], listed[item],
        row_kinds[item], keys[item], row_keys[item], contents[item]
    FROM generate_series(1, cardinality(ordinals)) AS item
    WHERE CASE
        WHEN is_new[ordinals[item]] IS NOT TRUE THEN false
        WHEN contents[item] IS NOT NULL THEN true
        ELSE (SELECT false FROM @schema@.ordu_rows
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
            SELECT (SELECT ctid FROM @schema@.ordu_rows
                WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                    AND row_key = row_keys[item]
                FOR UPDATE SKIP LOCKED)
            FROM unnest(array_positions(contents, NULL)) AS item WHERE is_new[ordinals[item]]
        );
        DELETE FROM @schema@.ordu_rows WHERE ctid = ANY (locked);
    END IF;
    COMMIT;
END $$;

-- Answers the first reads, until the rows have 16 MiB. Each gets a fence, and each row has the
-- place of its read. One statement finds the fence and the rows, so they are of one moment.
CREATE OR REPLACE PROCEDURE @schema@.ordu_read(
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
    ignored text := @schema@.ordu_begin(store);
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
            (SELECT ARRAY[epoch, last_epoch, last_sequence] AS fence FROM @schema@.ordu_shards
            WHERE shard = shards[item] AND kind = kinds[item]),
            (SELECT bytes FROM @schema@.ordu_rows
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
                    SELECT ARRAY[epoch, last_epoch, last_sequence] FROM @schema@.ordu_shards
                    WHERE shard = shards[item] AND kind = kinds[item]
                ) END AS fence
            FROM generate_series(singles + 1, shared) AS item LEFT JOIN LATERAL (
                SELECT * FROM (
                    SELECT row_key, bytes, row_number() OVER so_far AS place,
                        sum(length(row_key) + length(bytes)) OVER so_far AS total
                    FROM @schema@.ordu_rows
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
                (SELECT ARRAY[epoch, last_epoch, last_sequence] AS fence FROM @schema@.ordu_shards
                WHERE shard = shards[item] AND kind = kinds[item])
            FROM (SELECT) AS even_without_rows LEFT JOIN (
                (SELECT row_key, bytes FROM @schema@.ordu_rows
                WHERE NOT reversed[item] AND hash = hashes[item] AND kind = kinds[item]
                    AND key = keys[item] AND starts[item] <= row_key AND row_key < ends[item]
                ORDER BY row_key LIMIT limits[item])
                UNION ALL
                (SELECT row_key, bytes FROM @schema@.ordu_rows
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
CREATE OR REPLACE PROCEDURE @schema@.ordu_due(
    store bigint, kinds text[], shards bigint[], queues smallint[],
    untils bigint[], limits bigint[],
    after_dues bigint[], after_hashes bigint[], after_keys bytea[], after_row_keys bytea[],
    OUT ordinals integer[], OUT dues bigint[], OUT hashes bigint[], OUT keys bytea[],
    OUT row_keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    SELECT array_agg(item), array_agg(due), array_agg(hash), array_agg(key), array_agg(row_key)
    INTO ordinals, dues, hashes, keys, row_keys
    FROM generate_series(1, cardinality(kinds)) AS item, LATERAL (
        SELECT due, hash, key, row_key FROM @schema@.ordu_rows
        WHERE shard = shards[item] AND kind = kinds[item] AND queue = queues[item]
            AND due < untils[item]
            AND (due, hash, key, row_key)
                > (after_dues[item], after_hashes[item], after_keys[item], after_row_keys[item])
        ORDER BY due, hash, key, row_key LIMIT limits[item]
    ) AS page;
    COMMIT;
END $$;

CREATE OR REPLACE PROCEDURE @schema@.ordu_scan(
    store bigint, scanned_kind text, after_hash bigint, after_key bytea, most bigint,
    OUT hashes bigint[], OUT keys bytea[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    SELECT array_agg(hash), array_agg(key) INTO hashes, keys FROM (
        SELECT hash, key FROM @schema@.ordu_rows
        WHERE is_listed AND kind = scanned_kind AND (hash + 0, key) > (after_hash, after_key)
        ORDER BY hash + 0, key LIMIT most
    ) AS page;
    COMMIT;
END $$;

CREATE OR REPLACE PROCEDURE @schema@.ordu_kinds(store bigint, OUT kinds text[])
LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    SELECT array_agg(DISTINCT kind) INTO kinds FROM @schema@.ordu_shards;
    COMMIT;
END $$;

-- A page ends with the row that reaches 8 MB.
CREATE OR REPLACE PROCEDURE @schema@.ordu_export(
    store bigint, after_hash bigint, after_kind text, after_key bytea, after_row_key bytea,
    most bigint,
    OUT kinds text[], OUT hashes bigint[], OUT keys bytea[], OUT row_keys bytea[],
    OUT contents bytea[], OUT queues smallint[], OUT dues bigint[], OUT listed boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
BEGIN
    SELECT array_agg(kind), array_agg(hash), array_agg(key), array_agg(row_key), array_agg(bytes),
        array_agg(queue), array_agg(due), array_agg(is_listed)
    INTO kinds, hashes, keys, row_keys, contents, queues, dues, listed
    FROM (
        SELECT *, sum(length(bytes)) OVER (ORDER BY hash, kind, key, row_key) AS size
        FROM (
            SELECT * FROM @schema@.ordu_rows
            WHERE (hash, kind, key, row_key) > (after_hash, after_kind, after_key, after_row_key)
            ORDER BY hash, kind, key, row_key LIMIT most
        ) AS page
    ) AS sized
    WHERE size - length(bytes) < 8000000;
    COMMIT;
END $$;
