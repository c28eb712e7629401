-- Each operation is a routine, because the server keeps the plans of a routine behind any pooler.
-- A plan can date from an empty table, so the routines rule out all but index scans.

-- This table comes first. Concurrent creators wait here, and all but one fail.
CREATE TABLE ordu_manifest (
    id bigint PRIMARY KEY,
    version integer NOT NULL,
    cluster text NOT NULL,
    shards bigint NOT NULL
);

CREATE TABLE ordu_shards (
    shard bigint,
    kind text COLLATE "C",
    epoch bigint NOT NULL,
    sequence bigint NOT NULL,
    PRIMARY KEY (shard, kind)
) WITH (fillfactor = 20);

-- The free space lets an update stay in its page, and leave the indexes alone.
CREATE TABLE ordu_records (
    hash bigint,
    shard bigint NOT NULL,
    due bigint,
    is_listed boolean NOT NULL,
    kind text COLLATE "C",
    key bytea,
    bytes bytea NOT NULL,
    PRIMARY KEY (hash, kind, key)
) WITH (fillfactor = 80, toast_tuple_target = 4080);

CREATE INDEX ordu_timers ON ordu_records (shard, kind, due, hash, key) WHERE due IS NOT NULL;

-- A pooler can give each transaction another server, so each operation begins with this.
CREATE FUNCTION ordu_begin() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    -- A backend that waits for a lock does not notice that its client has left.
    RETURN set_config('lock_timeout', '2s', true)
        || set_config('enable_seqscan', 'off', true)
        || set_config('enable_bitmapscan', 'off', true)
        || set_config('plan_cache_mode', 'force_generic_plan', true)
        || set_config('synchronous_commit', 'on', true);
END $$;

-- The procedures commit by themselves. Otherwise their locks would last until the client's next
-- message, which may never arrive.
CREATE PROCEDURE ordu_open(_kind text, _shard bigint, INOUT _epoch bigint) LANGUAGE plpgsql AS $$
DECLARE
    _settings text := ordu_begin();
BEGIN
    INSERT INTO ordu_shards AS s VALUES (_shard, _kind, 1, 0)
    ON CONFLICT (shard, kind) DO UPDATE SET epoch = s.epoch + 1, sequence = 0
    RETURNING epoch INTO _epoch;
    COMMIT;
END $$;

-- The first four arrays describe the commits, in the order of their locks. A commit without writes
-- has no sequence. The next six describe the writes. A removal has only its key.
CREATE PROCEDURE ordu_commit(
    _kinds text[], _shards bigint[], _epochs bigint[], _sequences bigint[],
    _commits integer[], _hashes bigint[], _keys bytea[], _bytes bytea[], _dues bigint[],
    _listed boolean[], INOUT _accepted boolean[]
) LANGUAGE plpgsql AS $$
DECLARE
    _settings text := ordu_begin();
    _is_new boolean[];
    w integer;
BEGIN
    FOR c IN 1 .. cardinality(_kinds) LOOP
        IF _sequences[c] IS NULL THEN
            PERFORM FROM ordu_shards
            WHERE shard = _shards[c] AND kind = _kinds[c] AND epoch = _epochs[c];
        ELSE
            UPDATE ordu_shards SET sequence = _sequences[c]
            WHERE shard = _shards[c] AND kind = _kinds[c] AND epoch = _epochs[c]
                AND sequence < _sequences[c];
            _is_new[c] := FOUND;
            -- A repetition writes too, so that it waits for the synchronous replicas.
            IF NOT FOUND THEN
                UPDATE ordu_shards SET sequence = sequence
                WHERE shard = _shards[c] AND kind = _kinds[c] AND epoch = _epochs[c]
                    AND sequence >= _sequences[c];
            END IF;
        END IF;
        _accepted[c] := FOUND;
    END LOOP;
    FOREACH w IN ARRAY array_positions(_listed, NULL) LOOP
        DELETE FROM ordu_records WHERE _is_new[_commits[w]]
            AND hash = _hashes[w] AND kind = _kinds[_commits[w]] AND key = _keys[w];
    END LOOP;
    IF true = ANY (_is_new) THEN
        INSERT INTO ordu_records
        SELECT _hashes[i], _shards[c], _dues[i], _listed[i], _kinds[c], _keys[i], _bytes[i]
        FROM unnest(_commits) WITH ORDINALITY AS writes(c, i)
        WHERE _is_new[c] AND _listed[i] IS NOT NULL
        ON CONFLICT (hash, kind, key) DO UPDATE
        SET due = excluded.due, is_listed = excluded.is_listed, bytes = excluded.bytes;
    END IF;
    COMMIT;
END $$;

CREATE FUNCTION ordu_load(_kinds text[], _shards bigint[], _hashes bigint[], _keys bytea[])
RETURNS TABLE (_epoch bigint, _bytes bytea) LANGUAGE plpgsql AS $$
DECLARE
    _settings text := ordu_begin();
BEGIN
    RETURN QUERY SELECT
        coalesce((SELECT epoch FROM ordu_shards WHERE shard = _shards[i] AND kind = _kinds[i]), 0),
        (SELECT bytes FROM ordu_records
         WHERE hash = _hashes[i] AND kind = _kinds[i] AND key = _keys[i])
    FROM generate_series(1, cardinality(_kinds)) AS i;
END $$;

CREATE FUNCTION ordu_due(
    _kind text, _shard bigint, _due bigint, _hash bigint, _key bytea, _until bigint, _limit bigint
) RETURNS TABLE (hash bigint, key bytea, due bigint) LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
    _settings text := ordu_begin();
BEGIN
    RETURN QUERY SELECT r.hash, r.key, r.due FROM ordu_records AS r
    WHERE shard = _shard AND kind = _kind AND (r.due, r.hash, r.key) > (_due, _hash, _key)
        AND r.due < _until
    ORDER BY r.due, r.hash, r.key LIMIT _limit;
END $$;

CREATE FUNCTION ordu_scan(_kind text, _hash bigint, _key bytea, _limit bigint)
RETURNS TABLE (hash bigint, key bytea) LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
    _settings text := ordu_begin();
BEGIN
    RETURN QUERY SELECT r.hash, r.key FROM ordu_records AS r
    WHERE kind = _kind AND is_listed AND (r.hash, r.key) > (_hash, _key)
    ORDER BY r.hash, r.key LIMIT _limit;
END $$;
