-- Locks the shards of these streams until the commit, in ascending order. Transactions that call it before their appends cannot deadlock
-- on shards.
CREATE FUNCTION patterns.event_lock2(_store text, _streams text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _number int;
    _shards int;
BEGIN
    SELECT s.store, s.shards INTO _number, _shards FROM patterns.event_stores1 s WHERE s.name = _store;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('there is no store %s', _store);
    END IF;

    PERFORM FROM patterns.event_shards1 s
    WHERE s.store = _number AND s.shard = ANY (ARRAY(SELECT patterns.event_shard1(u, _shards) FROM unnest(_streams) u))
    ORDER BY s.shard FOR NO KEY UPDATE;
END $$;

-- Like events_append1, for a single append with at most one command. The store is identified by its name.
CREATE FUNCTION patterns.event_append2(_store text, _stream text, _expected bigint, _kinds text[], _kind_versions bigint[], _payloads bytea[],
    _command bytea)
RETURNS TABLE (outcome int, version bigint, number bigint) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT a.outcome, a.version, a.number FROM patterns.event_stores1 s, patterns.events_append1(s.store,
        patterns.event_shard1(_stream, s.shards), ARRAY[_stream], ARRAY[_expected], ARRAY[cardinality(_kinds)], _kinds, _kind_versions, _payloads,
        ARRAY[(_command IS NOT NULL)::int], array_remove(ARRAY[_command], NULL), ARRAY[cardinality(_kinds)]) a
    WHERE s.name = _store;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('there is no store %s', _store);
    END IF;
END $$;

-- The function for other drivers. A transaction with an old snapshot finds its numbers taken, and gets the error that retry loops know.
CREATE OR REPLACE FUNCTION patterns.event_append1(_store text, _stream text, _expected bigint, _kinds text[], _kind_versions bigint[],
    _payloads bytea[], _command bytea DEFAULT NULL)
RETURNS TABLE (outcome int, version bigint, number bigint) LANGUAGE plpgsql AS $$
BEGIN
    -- A handler costs a subtransaction.
    IF current_setting('transaction_isolation') = 'read committed' THEN
        RETURN QUERY SELECT * FROM patterns.event_append2(_store, _stream, _expected, _kinds, _kind_versions, _payloads, _command);
        RETURN;
    END IF;

    BEGIN
        RETURN QUERY SELECT * FROM patterns.event_append2(_store, _stream, _expected, _kinds, _kind_versions, _payloads, _command);
    EXCEPTION WHEN unique_violation THEN
        RAISE serialization_failure USING MESSAGE = 'could not serialize access due to a concurrent append to the shard';
    END;
END $$;
