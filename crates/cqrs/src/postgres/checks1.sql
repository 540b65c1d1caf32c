-- The function for other drivers. It rejects a null version, and arrays of different lengths. A transaction with an old snapshot finds its
-- numbers taken, and gets the error that retry loops know.
CREATE OR REPLACE FUNCTION patterns.event_append1(_store text, _stream text, _expected bigint, _kinds text[], _kind_versions bigint[],
    _payloads bytea[], _command bytea DEFAULT NULL)
RETURNS TABLE (outcome int, version bigint, number bigint) LANGUAGE plpgsql AS $$
BEGIN
    IF _expected IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the expected version is null: pass 0 for a new stream';
    END IF;
    IF (cardinality(_kinds) = cardinality(_kind_versions) AND cardinality(_kinds) = cardinality(_payloads)) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the arrays of names, versions and payloads must have the same length';
    END IF;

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
