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
