-- This step adds only functions, so it waits for no table, and the functions of earlier releases work as before.

-- Returns the last id that was drawn for a pending record: 0 if there is none, or if ids may be drawn out of order. `run` changes whenever
-- ids or transaction ids may be used again. A recovery from a crash keeps the start time of the server, but resets its statistics.
--
-- It runs as its owner, because consumers need no permission for the sequence.
CREATE FUNCTION patterns.stream_last_id3(OUT last_id bigint, OUT run bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    _sequence regclass := pg_get_serial_sequence('patterns.stream_pending2', 'id');
BEGIN
    last_id := coalesce((SELECT pg_sequence_last_value(_sequence) FROM pg_sequence s
        WHERE s.seqrelid = _sequence AND s.seqcache = 1 AND s.seqincrement > 0 AND has_sequence_privilege(_sequence, 'USAGE')), 0);
    run := timestamptz_send(pg_postmaster_start_time()) || coalesce(timestamptz_send(pg_stat_get_bgwriter_stat_reset_time()), '')
        || oidsend(pg_relation_filenode(_sequence)) || oidsend(pg_relation_filenode('patterns.stream_pending2'));
END $$;

-- Returns the transactions that may have drawn an id for a pending record. `name` is NULL for a prepared transaction, and `xid` for one
-- that has no transaction id yet. Of the ids that a transaction holds, the lowest is its own, and the others are those of subtransactions.
CREATE FUNCTION patterns.stream_writers3() RETURNS TABLE (name text, xid bigint) LANGUAGE plpgsql AS $$
DECLARE
    -- `pg_locks` has only the low 32 bits of an id, so its distance from this one is used.
    _known xid8 := pg_snapshot_xmax(pg_current_snapshot());
    _database oid := (SELECT d.oid FROM pg_database d WHERE d.datname = current_database());
BEGIN
    RETURN QUERY SELECT CASE WHEN bool_and(l.pid IS NOT NULL) THEN l.virtualtransaction END,
        min(_known::text::bigint + age(_known::xid) - age(l.transactionid))
            FILTER (WHERE l.locktype = 'transactionid' AND l.mode = 'ExclusiveLock')
    FROM pg_locks l GROUP BY l.virtualtransaction
    HAVING bool_or(l.database = _database AND l.relation = 'patterns.stream_pending2'::regclass AND l.mode = 'RowExclusiveLock');
END $$;

-- Moves a batch of pending records to the end of each of `_partitions` that it can lock: up to 16,384 records and about 2 MiB. Once it has
-- moved 4,096 records, it stops after 100 ms, because appends wait for those locks.
--
-- A partition is searched from its id in `_starts` on. Once a transaction in `_watched` has ended, the search begins no later than its id in
-- `_floors`. No other transaction can still commit an id below `_horizon`. `_last_id` only sets the size of the search's steps. With 0, it
-- takes a single step, however long that lasts.
--
-- Returns a row for each partition whose start changes, with the new one. For each watched transaction that had ended before the search, it
-- returns a row with its id and no partition.
--
-- The settings leave the planner nothing but the index, whatever the statistics say after a burst.
CREATE FUNCTION patterns.stream_move3(_stream int, _partitions int[], _starts bigint[], _horizon bigint, _watched bigint[], _floors bigint[],
    _last_id bigint)
RETURNS TABLE (partition int, number bigint) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    _no_id CONSTANT bigint := 9223372036854775807;
    _deadline timestamptz := clock_timestamp() + interval '1 s';
    _ended bigint[];
    _floor bigint;
    -- For each partition, how far the search has come. An id below `_range_start` is that of its oldest record.
    _reached bigint[] := _starts;
    _range_start bigint;
    _range_end bigint;
    _has_record boolean;
    _moved bigint := 0;
BEGIN
    SELECT coalesce(array_agg(w.xid), '{}'), min(w.floor), least(min(w.floor), (SELECT min(s) FROM unnest(_starts) s))
    INTO _ended, _floor, _range_start FROM unnest(_watched, _floors) w (xid, floor)
    WHERE pg_visible_in_snapshot(w.xid::text::xid8, pg_current_snapshot());

    IF _floor IS NOT NULL THEN
        _reached := ARRAY(SELECT least(s, _floor) FROM unnest(_starts) s);
        FOREACH number IN ARRAY _ended LOOP
            RETURN NEXT;
        END LOOP;
    END IF;

    -- A search that starts far back may have to pass millions of deleted rows. It takes one range of ids at a time, because the partitions
    -- share the pages of the table, and so that the next call can continue it. Ranges of old ids are wider, since most have no rows.
    WHILE _range_start < _no_id AND clock_timestamp() < _deadline LOOP
        _range_end := CASE WHEN _last_id - _range_start < 16384 THEN _no_id
            ELSE _range_start + greatest(16384, (_last_id - _range_start) / 32) END;

        SELECT array_agg(s.id), coalesce(min(s.id) FILTER (WHERE s.id >= _range_end), _no_id) INTO _reached, _range_start FROM (
            SELECT CASE WHEN u.id < _range_start OR u.id >= _range_end THEN u.id ELSE coalesce((
                SELECT n.id FROM patterns.stream_pending2 n
                WHERE n.stream = _stream AND n.partition = u.partition AND n.id >= u.id AND n.id < _range_end ORDER BY n.id LIMIT 1
            ), _range_end) END AS id
            FROM unnest(_partitions, _reached) WITH ORDINALITY u (partition, id, place) ORDER BY u.place
        ) s;
    END LOOP;

    _deadline := clock_timestamp() + interval '100 ms';
    FOR _index IN 1..cardinality(_partitions) LOOP
        partition := _partitions[_index];
        number := least(_reached[_index], _horizon);
        _has_record := _reached[_index] < _range_start;

        IF _has_record AND (_moved < 4096 OR clock_timestamp() < _deadline) THEN
            PERFORM FROM patterns.stream_partitions1 p WHERE p.stream = _stream AND p.partition = stream_move3.partition
            FOR NO KEY UPDATE SKIP LOCKED;

            -- This statement has a newer snapshot, in which more of the watched transactions may have ended.
            IF FOUND THEN
                WITH batch AS MATERIALIZED (
                    SELECT min(o.id) AS first, max(o.id) AS last, count(*) AS records FROM (
                        SELECT n.id,
                            sum(octet_length(n.payload)) OVER (ORDER BY n.id ROWS UNBOUNDED PRECEDING) - octet_length(n.payload) AS before
                        FROM patterns.stream_pending2 n
                        WHERE n.stream = _stream AND n.partition = stream_move3.partition AND n.id >= least(number, (
                            SELECT min(w.floor) FROM unnest(_watched, _floors) w (xid, floor)
                            WHERE w.xid <> ALL (_ended) AND pg_visible_in_snapshot(w.xid::text::xid8, pg_current_snapshot())))
                        ORDER BY n.id LIMIT 16384
                    ) o WHERE o.before < 2097152
                ), moved AS (
                    DELETE FROM patterns.stream_pending2 n WHERE n.stream = _stream AND n.partition = stream_move3.partition
                        AND n.id BETWEEN (SELECT b.first FROM batch b) AND (SELECT b.last FROM batch b)
                    RETURNING n.id, n.key, n.payload, n.headers
                ), added AS (
                    INSERT INTO patterns.stream_records1
                    SELECT _stream, stream_move3.partition, row_number() OVER (ORDER BY m.id) + coalesce((
                        SELECT r.position FROM patterns.stream_records1 r WHERE r.stream = _stream AND r.partition = stream_move3.partition
                        ORDER BY r.position DESC LIMIT 1), -1), m.key, m.payload, m.headers
                    FROM moved m
                )
                SELECT least(coalesce(b.last + 1, number), _horizon), _moved + b.records INTO number, _moved FROM batch b;
            END IF;
        END IF;

        IF number <> _starts[_index] OR _floor IS NOT NULL THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;

-- Gives positions to pending records of the partitions `_read`, and returns their next records, starting at the positions `_next`: at most
-- `_each` per partition, `_most` in total, and about 8 MiB.
--
-- The arguments from `_starts` to `_floors` are those of `stream_move3`. They count only if `_run` and `_last_id`, which are from the
-- previous call, show that nothing has gone back since. Rows with a negative position report for the next call:
--
--   -2  the arguments do not count, and `key` is the new run
--   -3  `number` is the last id
--   -4  the writers were listed, which happens only if `_list_writers`
--   -5  a writer, with its name in `key` and its transaction id in `number`
--   -6  the watched transaction `number` has ended
--   -7  `number` is the new start of the partition
CREATE FUNCTION patterns.stream_fetch3(_stream int, _read int[], _next bigint[], _each int, _most int, _starts bigint[], _horizon bigint,
    _watched bigint[], _floors bigint[], _run bytea, _last_id bigint, _list_writers boolean, _in_one_step boolean)
RETURNS TABLE (partition int, "position" bigint, key bytea, payload bytea, headers bytea, number bigint) LANGUAGE plpgsql AS $$
DECLARE
    _now record := patterns.stream_last_id3();
BEGIN
    IF _now.run IS DISTINCT FROM _run OR _now.last_id < _last_id THEN
        _starts := array_fill(0, ARRAY[cardinality(_read)]);
        _horizon := 0;
        _watched := '{}';
        _floors := '{}';
        RETURN QUERY VALUES (-1, -2::bigint, _now.run, NULL::bytea, NULL::bytea, NULL::bigint);
    END IF;
    partition := -1;
    "position" := -3;
    number := _now.last_id;
    RETURN NEXT;

    IF _list_writers AND _now.last_id >= greatest(_horizon, 1) AND has_table_privilege('pg_catalog.pg_locks', 'SELECT') THEN
        "position" := -4;
        RETURN NEXT;
        RETURN QUERY SELECT -1, -5::bigint, convert_to(w.name, 'UTF8'), NULL::bytea, NULL::bytea, w.xid FROM patterns.stream_writers3() w;
    END IF;

    -- Where nobody has ever enqueued, one look at the empty table is cheaper than a search in each partition.
    IF (CASE WHEN _now.last_id > 0 THEN true ELSE EXISTS (SELECT FROM patterns.stream_pending2 n WHERE n.stream = _stream) END) THEN
        RETURN QUERY SELECT coalesce(m.partition, -1), CASE WHEN m.partition IS NULL THEN -6 ELSE -7 END::bigint,
            NULL::bytea, NULL::bytea, NULL::bytea, m.number
        FROM patterns.stream_move3(_stream, _read, _starts, _horizon, _watched, _floors,
            CASE WHEN _in_one_step THEN 0 ELSE _now.last_id END) m;
    END IF;

    RETURN QUERY SELECT f.partition, f.position, f.key, f.payload, f.headers, NULL::bigint FROM (
        SELECT u.partition, r.position, r.key, r.payload, r.headers, u.place,
            sum(octet_length(r.payload)) OVER (ORDER BY u.place, r.position) - octet_length(r.payload) AS before
        FROM unnest(_read, _next) WITH ORDINALITY u (partition, next, place), LATERAL (
            SELECT r.position, r.key, r.payload, r.headers FROM patterns.stream_records1 r
            WHERE r.stream = _stream AND r.partition = u.partition AND r.position >= u.next ORDER BY r.position LIMIT _each
        ) r
        ORDER BY u.place, r.position LIMIT _most
    ) f WHERE f.before < 8388608;
END $$;

-- Counts the pending records of each partition. The partitions share the pages of the table, so a scan in the order of the index would read
-- each page once for each of them. A plan that does not know the stream would read the backlogs of the others too.
CREATE FUNCTION patterns.stream_count_pending3(_stream int) RETURNS TABLE (partition int, records bigint) LANGUAGE plpgsql STABLE
SET enable_indexscan = off SET enable_indexonlyscan = off SET enable_sort = off SET jit = off SET plan_cache_mode = force_custom_plan AS $$
BEGIN
    RETURN QUERY SELECT n.partition, count(*) FROM patterns.stream_pending2 n WHERE n.stream = _stream GROUP BY n.partition;
END $$;

-- Returns the `low` of each group in a partition. The key of the progress has the name before the partition, so without the names, each
-- call would read the rows of all partitions.
CREATE FUNCTION patterns.stream_lows3(_stream int, _partition int) RETURNS TABLE (low bigint) LANGUAGE sql STABLE AS $$
    SELECT p.low FROM patterns.stream_groups1 g, LATERAL (
        SELECT p.low FROM patterns.stream_progress1 p WHERE p.stream = _stream AND p.name = g.name AND p.partition = _partition LIMIT 1
    ) p WHERE g.stream = _stream AND g.name <> ''
$$;

-- Deletes the records that all groups have handled, up to `_most` per partition. Returns for each partition its last position, its start
-- before the call, and the `low` of its slowest and its fastest group.
CREATE FUNCTION patterns.stream_trim3(_stream int, _partitions int[], _most int)
RETURNS TABLE (partition int, last bigint, start bigint, slowest bigint, fastest bigint) LANGUAGE plpgsql AS $$
DECLARE
    _is_locked boolean;
    _low bigint;
BEGIN
    FOREACH partition IN ARRAY _partitions LOOP
        PERFORM FROM patterns.stream_progress1 p
        WHERE p.stream = _stream AND p.name = '' AND p.partition = stream_trim3.partition FOR UPDATE SKIP LOCKED;
        _is_locked := FOUND;

        -- If there is no group, all records are kept.
        SELECT coalesce((SELECT max(r.position) FROM patterns.stream_records1 r
                WHERE r.stream = _stream AND r.partition = stream_trim3.partition), -1),
            coalesce((SELECT p.low FROM patterns.stream_progress1 p
                WHERE p.stream = _stream AND p.name = '' AND p.partition = stream_trim3.partition), 0),
            coalesce(min(l.low), 0), max(l.low)
        INTO last, start, slowest, fastest FROM patterns.stream_lows3(_stream, stream_trim3.partition) l;

        _low := least(slowest, last + 1, start + _most);
        IF _is_locked AND _low > start THEN
            -- The last record is kept for its position, and deleted by a later call.
            DELETE FROM patterns.stream_records1 r WHERE r.stream = _stream AND r.partition = stream_trim3.partition
                AND r.position >= start - 1 AND r.position < least(_low, last);
            UPDATE patterns.stream_progress1 p SET low = _low
            WHERE p.stream = _stream AND p.name = '' AND p.partition = stream_trim3.partition;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;
