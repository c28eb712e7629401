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
    FOR item IN 1..cardinality(kinds) LOOP
        PERFORM FROM @schema@.ordu_shards
        WHERE shard = shards[item] AND kind = kinds[item] AND epoch = epochs[item]
            AND sequences[item] - 1 <= sequence;
        accepted[item] := FOUND;
    END LOOP;
    COMMIT;
END $$;

-- Locks the shards in the given order, and then the rows in the given order.
CREATE OR REPLACE PROCEDURE @schema@.ordu_commit(
    store bigint,
    -- The commits.
    kinds text[], shards bigint[], epochs bigint[], sequences bigint[], is_check boolean[],
    -- The writes. Each has the place of its commit, and a removal has no contents.
    ordinals integer[], row_kinds text[], row_shards bigint[], hashes bigint[], keys bytea[],
    row_keys bytea[], contents bytea[], queues smallint[], dues bigint[], listed boolean[],
    -- The place of the last write of each run, which has only removals or none.
    run_ends integer[],
    -- The ordinals of the writes whose rows must exist.
    expected integer[],
    OUT accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    ignored text := @schema@.ordu_begin(store);
    is_new boolean[];
    run_start integer := 1;
    run_end integer;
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

    FOR item IN 1..cardinality(kinds) LOOP
        IF is_check[item] THEN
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

    FOREACH run_end IN ARRAY run_ends LOOP
        IF contents[run_start] IS NULL THEN
            -- A join could begin with the table. The second statement sees what the first locks.
            locked := ARRAY(
                SELECT (SELECT ctid FROM @schema@.ordu_rows
                    WHERE hash = hashes[item] AND kind = row_kinds[item] AND key = keys[item]
                        AND row_key = row_keys[item]
                    FOR UPDATE)
                FROM generate_series(run_start, run_end) AS item WHERE is_new[ordinals[item]]
            );
            DELETE FROM @schema@.ordu_rows WHERE ctid = ANY (locked);
        ELSE
            INSERT INTO @schema@.ordu_rows
                (hash, shard, queue, due, is_listed, kind, key, row_key, bytes)
            SELECT hashes[item], row_shards[item], queues[item], dues[item], listed[item],
                row_kinds[item], keys[item], row_keys[item], contents[item]
            FROM generate_series(run_start, run_end) AS item WHERE is_new[ordinals[item]]
            ON CONFLICT (hash, kind, key, row_key) DO UPDATE
            SET queue = excluded.queue, due = excluded.due, is_listed = excluded.is_listed,
                bytes = excluded.bytes;
        END IF;
        run_start := run_end + 1;
    END LOOP;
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

    FOR item IN singles + 1..cardinality(kinds) LOOP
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
