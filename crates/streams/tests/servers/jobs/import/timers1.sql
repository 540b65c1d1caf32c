-- Records that are appended to their stream once they are due. Times are microseconds since 1970.
CREATE TABLE patterns.stream_timers1 (
    stream int NOT NULL,
    partition int NOT NULL,
    due bigint NOT NULL,
    id bytea NOT NULL,
    key bytea,
    payload bytea NOT NULL,
    PRIMARY KEY (stream, id)
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX stream_timers1_due ON patterns.stream_timers1 (stream, due, id);

CREATE FUNCTION patterns.stream_now1() RETURNS bigint LANGUAGE sql AS $$
    SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
$$;

-- Returns the due time of the first timer, or NULL. The settings leave the planner nothing but the index, whatever the statistics say.
CREATE FUNCTION patterns.stream_first_due1(_stream int) RETURNS bigint LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
BEGIN
    RETURN (SELECT t.due FROM patterns.stream_timers1 t WHERE t.stream = _stream ORDER BY t.due LIMIT 1);
END $$;

-- Stores timers, each in place of the one with its id. Those with the condition 1 are stored only if a timer is due. Mirrors
-- `Request::decide` in src/timers.rs. Rows are locked in the order of their ids, so two calls do not deadlock.
CREATE FUNCTION patterns.stream_set_timers1(_stream int, _partitions int[], _ids bytea[], _keys bytea[], _payloads bytea[], _times bigint[],
    _delays bigint[], _conditions int[], OUT server_time bigint, OUT first_due bigint) LANGUAGE plpgsql AS $$
BEGIN
    server_time := patterns.stream_now1();
    IF 1 = ANY (_conditions) THEN
        first_due := patterns.stream_first_due1(_stream);
    END IF;

    INSERT INTO patterns.stream_timers1
    SELECT DISTINCT ON (r.id) _stream, r.partition, least(greatest(r.due, server_time + r.delay), 9007199254740991), r.id, r.key, r.payload
    FROM unnest(_partitions, _ids, _keys, _payloads, _times, _delays, _conditions) WITH ORDINALITY
        r (partition, id, key, payload, due, delay, condition, place)
    WHERE r.condition = 0 OR first_due <= server_time ORDER BY r.id, r.place DESC
    ON CONFLICT (stream, id) DO UPDATE SET due = excluded.due, payload = excluded.payload;
END $$;

-- The same for the timers of many callers, who should not all wait for a transaction that holds one of the ids.
CREATE FUNCTION patterns.stream_try_set_timers1(_stream int, _partitions int[], _ids bytea[], _keys bytea[], _payloads bytea[],
    _times bigint[], _delays bigint[], _conditions int[], OUT server_time bigint, OUT first_due bigint)
LANGUAGE plpgsql SET lock_timeout = '50ms' AS $$
BEGIN
    SELECT * INTO server_time, first_due
    FROM patterns.stream_set_timers1(_stream, _partitions, _ids, _keys, _payloads, _times, _delays, _conditions);
END $$;

-- Stores one job in a transaction that does other work too: as a timer, or else as a pending record. Without an id, it is never a timer.
CREATE FUNCTION patterns.stream_push1(_stream int, _partition int, _id bytea, _key bytea, _payload bytea, _time bigint, _delay bigint,
    _condition int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _is_timer boolean := _id IS NOT NULL;
BEGIN
    IF _is_timer THEN
        SELECT _condition = 0 OR coalesce(s.first_due <= s.server_time, false) INTO _is_timer FROM patterns.stream_set_timers1(_stream,
            ARRAY[_partition], ARRAY[_id], ARRAY[_key], ARRAY[_payload], ARRAY[_time], ARRAY[_delay], ARRAY[_condition]) s;
    END IF;

    IF NOT _is_timer THEN
        INSERT INTO patterns.stream_pending2 (stream, partition, key, payload) VALUES (_stream, _partition, _key, _payload);
    END IF;
END $$;

-- Stores the next run of a schedule if it is in the future, and before the one that waits. Returns the due time of the one that waits then.
CREATE FUNCTION patterns.stream_offer_timer1(_stream int, _partition int, _id bytea, _key bytea, _payload bytea, _due bigint)
RETURNS bigint LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    _waiting_due bigint := (SELECT t.due FROM patterns.stream_timers1 t WHERE t.stream = _stream AND t.id = _id);
BEGIN
    IF _waiting_due <= _due THEN
        RETURN _waiting_due;
    END IF;

    INSERT INTO patterns.stream_timers1 AS t VALUES (_stream, _partition, _due, _id, _key, _payload)
    ON CONFLICT (stream, id) DO UPDATE SET due = _due, payload = _payload WHERE t.due > _due;

    -- The clock is read after the write. Until then, another process could have stored and moved a timer with this time.
    IF _due <= patterns.stream_now1() THEN
        RAISE SQLSTATE 'TM001';
    END IF;
    RETURN (SELECT t.due FROM patterns.stream_timers1 t WHERE t.stream = _stream AND t.id = _id);
EXCEPTION WHEN SQLSTATE 'TM001' THEN
    RETURN NULL;
END $$;

-- Deletes the timers that are due, at most `_most` and about 4 MiB, and appends their records with the header `streams-due`. It skips the
-- timers that a transaction holds, and the records of a partition that one holds become pending. One call at a time moves the timers of a
-- stream, which keeps their order.
CREATE FUNCTION patterns.stream_move_timers1(_stream int, _most int, OUT moved bigint, OUT server_time bigint, OUT next_due bigint)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    _partitions int[];
    _keys bytea[];
    _payloads bytea[];
    _headers bytea[];
    _appended int[];
BEGIN
    moved := 0;
    server_time := patterns.stream_now1();
    next_due := patterns.stream_first_due1(_stream);
    IF next_due IS NULL OR next_due > server_time THEN
        RETURN;
    END IF;
    IF NOT pg_try_advisory_xact_lock('patterns.stream_timers1'::regclass::oid::int, _stream) THEN
        RETURN;
    END IF;

    WITH oldest AS (
        SELECT t.ctid AS row_id, t.due, t.id, octet_length(t.payload) AS size FROM patterns.stream_timers1 t
        WHERE t.stream = _stream AND t.due <= server_time ORDER BY t.due, t.id LIMIT _most FOR UPDATE SKIP LOCKED
    ), gone AS (
        DELETE FROM patterns.stream_timers1 t WHERE t.ctid = ANY (ARRAY(
            SELECT s.row_id FROM (SELECT o.row_id, sum(o.size) OVER (ORDER BY o.due, o.id) - o.size AS before FROM oldest o) s
            WHERE s.before < 4194304))
        RETURNING t.*, (t.due / 1000)::text AS millis
    )
    SELECT count(*), array_agg(g.partition), array_agg(g.key), array_agg(g.payload),
        array_agg(int4send(length('streams-due')) || int4send(length(g.millis)) || convert_to('streams-due' || g.millis, 'UTF8'))
    INTO moved, _partitions, _keys, _payloads, _headers FROM (SELECT * FROM gone ORDER BY due, id) g;
    IF moved = 0 THEN
        RETURN;
    END IF;

    _appended := ARRAY(SELECT a.partition FROM patterns.stream_try_append2(_stream, _partitions, _keys, _payloads, _headers) a);
    IF NOT _partitions <@ _appended THEN
        INSERT INTO patterns.stream_pending2 (stream, partition, key, payload, headers)
        SELECT _stream, r.partition, r.key, r.payload, r.headers
        FROM unnest(_partitions, _keys, _payloads, _headers) WITH ORDINALITY r (partition, key, payload, headers, place)
        WHERE r.partition <> ALL (_appended) ORDER BY r.place;
    END IF;
    next_due := patterns.stream_first_due1(_stream);
END $$;
