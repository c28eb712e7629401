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
