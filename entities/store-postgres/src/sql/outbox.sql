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
