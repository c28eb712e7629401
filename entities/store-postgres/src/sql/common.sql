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
