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
