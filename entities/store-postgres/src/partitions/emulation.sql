-- Replaces citus.sql in the tests on a plain server, which plays all workers.

CREATE TABLE @schema@.placement (shard bigint, server integer, port integer);

CREATE FUNCTION @schema@.ordu_distribute(count integer) RETURNS bigint[] LANGUAGE sql AS $$
    INSERT INTO @schema@.placement
    SELECT 10000 + number, number / 3, inet_server_port() FROM generate_series(0, count - 1) AS number;
    SELECT array_agg(shard ORDER BY shard) FROM @schema@.placement;
$$;

CREATE FUNCTION @schema@.ordu_require_local(partitions bigint[]) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    IF 1 < count(DISTINCT server) FROM @schema@.placement WHERE shard = ANY (partitions) THEN
        RAISE 'a partition has moved to another server' USING ERRCODE = 'OR003';
    END IF;
    RETURN '';
END $$;

CREATE PROCEDURE @schema@.ordu_locate(
    located bigint[], OUT servers integer[], OUT hosts text[], OUT ports integer[]
) LANGUAGE sql AS $$
    SELECT array_agg(server ORDER BY shard), array_agg('127.0.0.1'::text), array_agg(port ORDER BY shard)
    FROM @schema@.placement;
$$;
