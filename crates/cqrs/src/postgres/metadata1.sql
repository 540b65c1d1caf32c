-- Null for an event without metadata. The rows are not rewritten.
ALTER TABLE patterns.events1 ADD COLUMN metadata bytea;

-- Like events_append1, with the metadata of each event, which may be empty.
CREATE FUNCTION patterns.events_append_with_metadata1(_store int, _shard int, _streams text[], _expected bigint[], _sizes int[],
    _kinds text[], _kind_versions bigint[], _payloads bytea[], _command_sizes int[], _commands bytea[], _ends int[], _metadata bytea[])
RETURNS TABLE (outcome int, command int, version bigint, number bigint) LANGUAGE plpgsql AS $$
DECLARE
    _end bigint;
    _event int := 0;
    _command int := 0;
BEGIN
    PERFORM FROM patterns.event_shards1 s WHERE s.store = _store AND s.shard = _shard FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('the store %s has no shard %s', _store, _shard);
    END IF;
    -- A separate statement has a new snapshot, which includes the transaction that the lock has waited for.
    _end := coalesce((SELECT max(e.number) FROM patterns.events1 e WHERE e.store = _store AND e.shard = _shard), 0);
    FOR i IN 1 .. cardinality(_streams) LOOP
        outcome := 0;
        command := 0;
        IF _command_sizes[i] > 0 THEN
            SELECT 2, c.place, e.version, e.number INTO outcome, command, version, number
            FROM unnest(_commands[_command + 1 : _command + _command_sizes[i]]) WITH ORDINALITY c (id, place)
            JOIN patterns.event_commands1 e ON e.store = _store AND e.stream = _streams[i] AND e.command = c.id
            ORDER BY c.place LIMIT 1;
            outcome := coalesce(outcome, 0);
        END IF;
        IF outcome = 0 THEN
            SELECT e.version, e.number INTO version, number FROM patterns.events1 e
            WHERE e.store = _store AND e.stream = _streams[i] ORDER BY e.version DESC LIMIT 1;
            version := coalesce(version, 0);
            number := coalesce(number, 0);
            IF version <> _expected[i] THEN
                outcome := 1;
            ELSIF _sizes[i] > 0 THEN
                INSERT INTO patterns.events1 (store, shard, number, stream, version, kind, kind_version, payload, metadata)
                SELECT _store, _shard, _end + e.place, _streams[i], version + e.place, e.kind, e.kind_version, e.payload, nullif(e.metadata, '')
                FROM unnest(_kinds[_event + 1 : _event + _sizes[i]], _kind_versions[_event + 1 : _event + _sizes[i]],
                    _payloads[_event + 1 : _event + _sizes[i]], _metadata[_event + 1 : _event + _sizes[i]])
                    WITH ORDINALITY e (kind, kind_version, payload, metadata, place);
                IF _command_sizes[i] > 0 THEN
                    INSERT INTO patterns.event_commands1
                    SELECT _store, _streams[i], c.id, version + c.size, _end + c.size
                    FROM unnest(_commands[_command + 1 : _command + _command_sizes[i]], _ends[_command + 1 : _command + _command_sizes[i]])
                        c (id, size);
                END IF;
                _end := _end + _sizes[i];
                version := version + _sizes[i];
                number := _end;
            END IF;
        END IF;
        RETURN NEXT;
        _event := _event + _sizes[i];
        _command := _command + _command_sizes[i];
    END LOOP;
END $$;
