-- Locks a shard until the commit, and returns its number. The call waits for the session's `lock_timeout`, or for 2 s without one, and then
-- fails with an error that names the holder. The server may wait twice for one row, which still ends before the default timeout of a request.
CREATE FUNCTION patterns.event_lock_shard1(_store int, _shard int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _lock_timeout text := current_setting('lock_timeout');
    -- The keys of an advisory lock that marks the holder, because a row that was locked behind a savepoint does not lead to its session.
    _class oid := 'patterns.event_shards1'::regclass;
    _mark int := (_store::bigint * 1024 + _shard) % 2147483647;
    _holder text;
BEGIN
    PERFORM FROM patterns.event_shards1 s WHERE s.store = _store AND s.shard = _shard FOR NO KEY UPDATE SKIP LOCKED;

    -- A handler costs a subtransaction, so it is entered only for a shard that is busy.
    IF NOT FOUND THEN
        BEGIN
            PERFORM set_config('lock_timeout', coalesce(nullif(_lock_timeout, '0'), '2s'), true);
            PERFORM FROM patterns.event_shards1 s WHERE s.store = _store AND s.shard = _shard FOR NO KEY UPDATE;
            PERFORM set_config('lock_timeout', _lock_timeout, true);
        EXCEPTION WHEN lock_not_available THEN
            SELECT format('process %s (%s)', a.pid, coalesce(nullif(a.application_name, ''), a.usename)) INTO _holder FROM pg_stat_activity a
            WHERE a.backend_xid = (SELECT s.xmax FROM patterns.event_shards1 s WHERE s.store = _store AND s.shard = _shard)
                OR a.datname = current_database()
                AND a.pid IN (SELECT l.pid FROM pg_locks l WHERE l.locktype = 'advisory' AND l.classid = _class AND l.objid = _mark::oid);

            RAISE lock_not_available USING
                MESSAGE = format('an open transaction of %s holds up the event store', coalesce(_holder, 'another process')),
                HINT = 'Commit right after an append, and execute no command in between.';
        END;
    END IF;

    PERFORM pg_try_advisory_xact_lock_shared(_class::int, _mark);
    RETURN _shard;
END $$;

-- Locks the shards of these streams until the commit, in ascending order. Transactions that call it before their appends cannot deadlock
-- on shards.
CREATE OR REPLACE FUNCTION patterns.event_lock2(_store text, _streams text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _number int;
    _shards int;
    _shard int;
BEGIN
    SELECT s.store, s.shards INTO _number, _shards FROM patterns.event_stores1 s WHERE s.name = _store;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('there is no store %s', _store);
    END IF;

    FOR _shard IN SELECT DISTINCT patterns.event_shard1(u, _shards) FROM unnest(_streams) u ORDER BY 1 LOOP
        PERFORM patterns.event_lock_shard1(_number, _shard);
    END LOOP;
END $$;

-- Like events_append1, for a single append with at most one command. The store is identified by its name.
CREATE OR REPLACE FUNCTION patterns.event_append2(_store text, _stream text, _expected bigint, _kinds text[], _kind_versions bigint[],
    _payloads bytea[], _command bytea)
RETURNS TABLE (outcome int, version bigint, number bigint) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT a.outcome, a.version, a.number FROM patterns.event_stores1 s, patterns.events_append1(s.store,
        patterns.event_lock_shard1(s.store, patterns.event_shard1(_stream, s.shards)), ARRAY[_stream], ARRAY[_expected],
        ARRAY[cardinality(_kinds)], _kinds, _kind_versions, _payloads, ARRAY[(_command IS NOT NULL)::int], array_remove(ARRAY[_command], NULL),
        ARRAY[cardinality(_kinds)]) a
    WHERE s.name = _store;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('there is no store %s', _store);
    END IF;
END $$;
