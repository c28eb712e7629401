--
-- PostgreSQL database dump
--


-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: ordu_begin(bigint); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.ordu_begin(store bigint) RETURNS text
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_check(bigint, text[], bigint[], bigint[], bigint[]); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_check(IN store bigint, IN kinds text[], IN shards bigint[], IN epochs bigint[], IN sequences bigint[], OUT accepted boolean[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_commit(bigint, text[], bigint[], bigint[], bigint[], boolean[], integer[], text[], bigint[], bigint[], bytea[], bytea[], bytea[], smallint[], bigint[], boolean[], integer[]); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_commit(IN store bigint, IN kinds text[], IN shards bigint[], IN epochs bigint[], IN sequences bigint[], IN is_check boolean[], IN ordinals integer[], IN row_kinds text[], IN row_shards bigint[], IN hashes bigint[], IN keys bytea[], IN row_keys bytea[], IN contents bytea[], IN queues smallint[], IN dues bigint[], IN listed boolean[], IN expected integer[], OUT accepted boolean[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_configure(boolean); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.ordu_configure(is_local boolean) RETURNS text
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_database(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.ordu_database() RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT oid::bigint FROM pg_database WHERE datname = current_database()
$$;


--
-- Name: ordu_due(bigint, text[], bigint[], smallint[], bigint[], bigint[], bigint[], bigint[], bytea[], bytea[]); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_due(IN store bigint, IN kinds text[], IN shards bigint[], IN queues smallint[], IN untils bigint[], IN limits bigint[], IN after_dues bigint[], IN after_hashes bigint[], IN after_keys bytea[], IN after_row_keys bytea[], OUT ordinals integer[], OUT dues bigint[], OUT hashes bigint[], OUT keys bytea[], OUT row_keys bytea[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_export(bigint, bigint, text, bytea, bytea, bigint); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_export(IN store bigint, IN after_hash bigint, IN after_kind text, IN after_key bytea, IN after_row_key bytea, IN most bigint, OUT kinds text[], OUT hashes bigint[], OUT keys bytea[], OUT row_keys bytea[], OUT contents bytea[], OUT queues smallint[], OUT dues bigint[], OUT listed boolean[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_heartbeat(bigint, bigint, bytea, bigint[]); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_heartbeat(IN store bigint, IN own bigint, IN own_heartbeat bytea, IN removed bigint[], OUT members bigint[], OUT heartbeats bytea[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_kinds(bigint); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_kinds(IN store bigint, OUT kinds text[])
    LANGUAGE plpgsql
    AS $$
DECLARE
    ignored text := "public".ordu_begin(store);
BEGIN
    SELECT array_agg(DISTINCT kind) INTO kinds FROM "public".ordu_shards;
    COMMIT;
END $$;


--
-- Name: ordu_open(bigint, text[], bigint[], bigint); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_open(IN store bigint, IN kinds text[], IN shards bigint[], IN step bigint, OUT epochs bigint[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_prepare(bigint, bigint, text, bigint); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_prepare(IN store bigint, IN new_id bigint, IN new_cluster text, IN new_shards bigint, OUT kept_id bigint, OUT kept_cluster text, OUT kept_shards bigint)
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_read(bigint, bigint, integer, text[], bigint[], bigint[], bytea[], bytea[], bytea[], boolean[], bigint[]); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_read(IN store bigint, IN page_bytes bigint, IN singles integer, IN kinds text[], IN shards bigint[], IN hashes bigint[], IN keys bytea[], IN starts bytea[], IN ends bytea[], IN reversed boolean[], IN limits bigint[], OUT fences bigint[], OUT ordinals integer[], OUT row_keys bytea[], OUT contents bytea[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_scan(bigint, text, bigint, bytea, bigint); Type: PROCEDURE; Schema: public; Owner: -
--

CREATE PROCEDURE public.ordu_scan(IN store bigint, IN scanned_kind text, IN after_hash bigint, IN after_key bytea, IN most bigint, OUT hashes bigint[], OUT keys bytea[])
    LANGUAGE plpgsql
    AS $$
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


--
-- Name: ordu_take_slot(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.ordu_take_slot() RETURNS text
    LANGUAGE plpgsql
    AS $$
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


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: ordu_heartbeats; Type: TABLE; Schema: public; Owner: -
--

CREATE UNLOGGED TABLE public.ordu_heartbeats (
    member bigint NOT NULL,
    heartbeat bytea NOT NULL
);


--
-- Name: ordu_manifest; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.ordu_manifest (
    version integer NOT NULL,
    id bigint,
    cluster text,
    shards bigint
);


--
-- Name: ordu_rows; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.ordu_rows (
    hash bigint NOT NULL,
    shard bigint NOT NULL,
    due bigint,
    queue smallint,
    is_listed boolean NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    key bytea NOT NULL,
    row_key bytea NOT NULL,
    bytes bytea NOT NULL
)
WITH (fillfactor='80', toast_tuple_target='4080', autovacuum_vacuum_scale_factor='0.02', toast.autovacuum_vacuum_scale_factor='0.02');
ALTER TABLE ONLY public.ordu_rows ALTER COLUMN bytes SET COMPRESSION lz4;


--
-- Name: ordu_shards; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.ordu_shards (
    shard bigint NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    sequence bigint NOT NULL,
    last_epoch bigint DEFAULT 0 NOT NULL,
    last_sequence bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='20');


--
-- Name: ordu_slots; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.ordu_slots (
    slot integer NOT NULL
);


--
-- Data for Name: ordu_heartbeats; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.ordu_heartbeats VALUES
	(-2129901052090542696, '\x010161010100fd9895691f471271e20001000000');


--
-- Data for Name: ordu_manifest; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.ordu_manifest VALUES
	(1, -3949963081987422788, 'shop', 2);


--
-- Data for Name: ordu_rows; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.ordu_rows VALUES
	(0, 0, NULL, NULL, false, 'customer', '\x', '\x', '\x010000000000010000fc4567f30000000000000000'),
	(1210878280, 0, NULL, NULL, true, 'customer', '\x616e6e', '\x', '\x0101170101010a81a46e616d65a3416e6e08637573746f6d65720001fd9895691f471271e2fd16fd94cea2010000fd002055bde82c1a0001fd002055bde82c1a0000010001c00000000000000000000000fd56d58bcea201000001000000'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020000000000000000000000000000000001', '\x85a474696d65cf000001a2ce8bd55fa5636175736581a643616c6c657282a46e616d65c0af6964656d706f74656e63795f6b6579c0a56576656e7481a45475726ea661737369676ea9617267756d656e74739292a8637573746f6d657281a557686f6c65c40f92a8637573746f6d6572c403616e6e92a5636c65726b81a557686f6c65c43e9281aa4e616d65644368696c6492cfc2fc18369ce8ba38c405636c65726bc41e0105636c65726b04a3426f620005000105636c65726b0000000000000000a76368616e6765739281a54669656c6483a470617468ad766965772e637573746f6d6572a36f6c6481a557686f6c65c401c0a36e657781a557686f6c65c40f92a8637573746f6d6572c403616e6e81a54669656c6483a470617468aa766965772e636c65726ba36f6c6481a557686f6c65c401c0a36e657781a557686f6c65c43e9281aa4e616d65644368696c6492cfc2fc18369ce8ba38c405636c65726bc41e0105636c65726b04a3426f620005000105636c65726b0000000000000000'),
	(0, 0, NULL, NULL, false, 'order', '\x', '\x', '\x0100fd64d58bcea2010000fdc41bb3d3a20100000000010000fc4567f30000000000000000'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x016669727374', '\x01fd18b5d1c7effdc0f400fd6431b2d3a201000000010101011b056f726465720361646482a46974656da3746561a5636f756e7402'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020000000000000000000000000000000002', '\x85a474696d65cf000001a2ce8bd563a5636175736581a643616c6c657282a46e616d65c0af6964656d706f74656e63795f6b6579a9233136623061613533a56576656e7481a45475726ea3616464a9617267756d656e74739292a46974656d81a557686f6c65c404a374656192a5636f756e7481a557686f6c65c40102a76368616e6765739281aa436f6c6c656374696f6e84a470617468a56974656d73a77772697474656e01a76f6c645f6c656e00a76e65775f6c656e0181aa436f6c6c656374696f6e84a470617468a66576656e7473a77772697474656e01a76f6c645f6c656e00a76e65775f6c656e01'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020050424dc638c25a710000000000000001', '\xa53220746561'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x0200b18f744ec22c03ae01746561000000000003', '\x02'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020000000000000000000000000000000003', '\x84a474696d65cf000001a2ce8bd566a5636175736581a643616c6c657282a46e616d65c0af6964656d706f74656e63795f6b6579c0a56576656e7481a45475726ea8626f6f6b6d61726ba76368616e6765739181a54669656c6483a470617468ad766965772e626f6f6b6d61726ba36f6c6481a557686f6c65c429d927303030303030303030303030303030302d30303030303030303030303030303030303030302d30a36e657781a557686f6c65c430d92e353034323464633633386332356137312d30303030303030303030303030303030303030312d3234633738353734'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020000000000000000000000000000000004', '\x85a474696d65cf000001a2ce8bd568a5636175736581a643616c6c657282a46e616d65c0af6964656d706f74656e63795f6b6579c0a56576656e7481a45475726ea3616464a9617267756d656e74739292a46974656d81a557686f6c65c405a46375707392a5636f756e7481a557686f6c65c40106a76368616e6765739281aa436f6c6c656374696f6e84a470617468a56974656d73a77772697474656e01a76f6c645f6c656e01a76e65775f6c656e0281aa436f6c6c656374696f6e84a470617468a66576656e7473a77772697474656e01a76f6c645f6c656e01a76e65775f6c656e02'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020050424dc638c25a710000000000000002', '\xa6362063757073'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x0200b18f744ec22c03ae01637570730000000004', '\x06'),
	(116314373, 0, 1798848000356, 0, true, 'order', '\x37', '\x', '\x0101fb2901010101fb1d0183a56974656d7383a524726f7773b062313866373434656332326330336165a36c656e02a46b657973a474657874a66576656e747384a524726f7773b035303432346463363338633235613731a97472756e636174656400a46c61737402a777726974657273919201ce24c78574a47669657785a8637573746f6d657292a8637573746f6d6572c403616e6ea5636c65726b9281aa4e616d65644368696c6492cfc2fc18369ce8ba38c405636c65726bc41e0105636c65726b04a3426f620005000105636c65726b0000000000000000a8626f6f6b6d61726bd92e353034323464633633386332356137312d30303030303030303030303030303030303030312d3234633738353734a972656d696e6465727300a76f7574636f6d65c0056f726465720001fd9895691f471271e2fd2efd94cea2010000fd00a056bde82c1a0001fd00a056bde82c1a0000010001c0000101010001fd6431b2d3a2010000000001fd6431b2d3a2010000fd6431b2d3a2010000000000fd69d58bcea201000006000500'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x020000000000000000000000000000000005', '\x84a474696d65cf000001a2ce8bd56aa5636175736581a643616c6c657282a46e616d65c0af6964656d706f74656e63795f6b6579c0a56576656e7481a45475726ea5706c616365a7616374696f6e739281a853657454696d657283a46e616d65a872656d696e646572a66d6574686f64a672656d696e64a3647565cf000001a2cef9b26b81aa537461727465644a6f6283a46e616d65a473686970a66d6574686f64a473686970a9617267756d656e74739192a4776f726481a557686f6c65c408a773686970706564'),
	(116314373, 0, 1798768800363, 1, false, 'order', '\x37', '\x040072656d696e646572', '\x010672656d696e6415056f726465720672656d696e6481a574696d6573010000fd9cf32d779b83bb57fdad4581e2de88dc66fd6ed58bcea2010000fd6bb2f9cea20100000000000000000001fd6bb2f9cea201000000'),
	(116314373, 0, 0, 4, false, 'order', '\x37', '\x050073686970', '\x01047368697019056f72646572047368697081a4776f7264a7736869707065640000fd77cee43561ad65d4fd04a2d3ffee838156fd6ed58bcea2010000fd6ed58bcea201000001fd9895691f471271e230fd6ed58bcea2010000000100000000000201077368697070656410056f726465720773686970706564928000000001003c0000fb2c01000a000100010100fd6ed58bcea201000000000000000000'),
	(116314373, 0, NULL, NULL, false, 'order', '\x37', '\x0ad465ad6135e44e7795a060fbbff4e8810000', '\x0100077265736572766500012a81a24f6bd92433313336393465312d666161652d343565392d623163612d64633263326439646161653500010000');


--
-- Data for Name: ordu_shards; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.ordu_shards VALUES
	(1, 'customer', 15951685, 0, 0, 0),
	(1, 'order', 15951685, 0, 0, 0),
	(0, 'customer', 15951685, 1, 15951685, 1),
	(0, 'order', 15951685, 6, 15951685, 6);


--
-- Data for Name: ordu_slots; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.ordu_slots VALUES
	(0),
	(1),
	(2),
	(3),
	(4),
	(5),
	(6),
	(7),
	(8),
	(9),
	(10),
	(11),
	(12),
	(13),
	(14),
	(15),
	(16),
	(17),
	(18),
	(19),
	(20),
	(21),
	(22),
	(23),
	(24),
	(25),
	(26),
	(27),
	(28),
	(29),
	(30),
	(31),
	(32),
	(33),
	(34),
	(35),
	(36),
	(37),
	(38),
	(39),
	(40),
	(41),
	(42),
	(43),
	(44),
	(45),
	(46),
	(47),
	(48),
	(49),
	(50),
	(51),
	(52),
	(53),
	(54),
	(55),
	(56),
	(57),
	(58),
	(59),
	(60),
	(61),
	(62),
	(63),
	(64),
	(65),
	(66),
	(67),
	(68),
	(69),
	(70),
	(71),
	(72),
	(73),
	(74),
	(75),
	(76),
	(77),
	(78),
	(79),
	(80),
	(81),
	(82),
	(83),
	(84),
	(85),
	(86),
	(87),
	(88),
	(89),
	(90),
	(91),
	(92),
	(93),
	(94),
	(95),
	(96),
	(97),
	(98),
	(99),
	(100),
	(101),
	(102),
	(103),
	(104),
	(105),
	(106),
	(107),
	(108),
	(109),
	(110),
	(111),
	(112),
	(113),
	(114),
	(115),
	(116),
	(117),
	(118),
	(119),
	(120),
	(121),
	(122),
	(123),
	(124),
	(125),
	(126),
	(127),
	(128),
	(129),
	(130),
	(131),
	(132),
	(133),
	(134),
	(135),
	(136),
	(137),
	(138),
	(139),
	(140),
	(141),
	(142),
	(143),
	(144),
	(145),
	(146),
	(147),
	(148),
	(149),
	(150),
	(151),
	(152),
	(153),
	(154),
	(155),
	(156),
	(157),
	(158),
	(159),
	(160),
	(161),
	(162),
	(163),
	(164),
	(165),
	(166),
	(167),
	(168),
	(169),
	(170),
	(171),
	(172),
	(173),
	(174),
	(175),
	(176),
	(177),
	(178),
	(179),
	(180),
	(181),
	(182),
	(183),
	(184),
	(185),
	(186),
	(187),
	(188),
	(189),
	(190),
	(191),
	(192),
	(193),
	(194),
	(195),
	(196),
	(197),
	(198),
	(199),
	(200),
	(201),
	(202),
	(203),
	(204),
	(205),
	(206),
	(207),
	(208),
	(209),
	(210),
	(211),
	(212),
	(213),
	(214),
	(215),
	(216),
	(217),
	(218),
	(219),
	(220),
	(221),
	(222),
	(223),
	(224),
	(225),
	(226),
	(227),
	(228),
	(229),
	(230),
	(231),
	(232),
	(233),
	(234),
	(235),
	(236),
	(237),
	(238),
	(239),
	(240),
	(241),
	(242),
	(243),
	(244),
	(245),
	(246),
	(247),
	(248),
	(249),
	(250),
	(251),
	(252),
	(253),
	(254),
	(255);


--
-- Name: ordu_heartbeats ordu_heartbeats_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.ordu_heartbeats
    ADD CONSTRAINT ordu_heartbeats_pkey PRIMARY KEY (member);


--
-- Name: ordu_manifest ordu_manifest_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.ordu_manifest
    ADD CONSTRAINT ordu_manifest_pkey PRIMARY KEY (version);


--
-- Name: ordu_rows ordu_rows_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.ordu_rows
    ADD CONSTRAINT ordu_rows_pkey PRIMARY KEY (hash, kind, key, row_key);


--
-- Name: ordu_shards ordu_shards_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.ordu_shards
    ADD CONSTRAINT ordu_shards_pkey PRIMARY KEY (shard, kind);


--
-- Name: ordu_slots ordu_slots_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.ordu_slots
    ADD CONSTRAINT ordu_slots_pkey PRIMARY KEY (slot);


--
-- Name: ordu_due_rows; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ordu_due_rows ON public.ordu_rows USING btree (shard, kind, queue, due, hash, key, row_key) WHERE (due IS NOT NULL);


--
-- Name: ordu_listed_rows; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX ordu_listed_rows ON public.ordu_rows USING btree (kind, ((hash + 0)), key) WHERE is_listed;


--
-- PostgreSQL database dump complete
--

