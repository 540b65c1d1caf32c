-- A random number for each append, which tells its events from others that take their positions after a restore. Null for events from before
-- this migration. The default serves the other functions that append. It is set separately, so that the rows are not rewritten.
ALTER TABLE patterns.events1 ADD COLUMN stamp bigint;
ALTER TABLE patterns.events1 ALTER COLUMN stamp SET DEFAULT (random() * 9e18)::bigint + 1;

-- Like events_append_with_metadata1, with the stamp of each append, and the number and the stamp of the event that it builds on, which may be
-- null. The outcome is also 1 if the stream ends with another event. `_metadata` is empty if no event has any.
--
-- A single command and a single event have statements of their own. The server plans one with `unnest` anew for each short array, which
-- costs more than its execution.
CREATE FUNCTION patterns.events_append_stamped1(_store int, _shard int, _streams text[], _expected bigint[], _sizes int[],
    _kinds text[], _kind_versions bigint[], _payloads bytea[], _command_sizes int[], _commands bytea[], _ends int[], _metadata bytea[],
    _stamps bigint[], _base_numbers bigint[], _base_stamps bigint[])
RETURNS TABLE (outcome int, command int, version bigint, number bigint) LANGUAGE plpgsql AS $$
DECLARE
    _end bigint;
    _stamp bigint;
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
        IF _command_sizes[i] = 1 THEN
            SELECT 2, 1, e.version, e.number INTO outcome, command, version, number FROM patterns.event_commands1 e
            WHERE e.store = _store AND e.stream = _streams[i] AND e.command = _commands[_command + 1];
            outcome := coalesce(outcome, 0);
        ELSIF _command_sizes[i] > 1 THEN
            SELECT 2, c.place, e.version, e.number INTO outcome, command, version, number
            FROM unnest(_commands[_command + 1 : _command + _command_sizes[i]]) WITH ORDINALITY c (id, place)
            JOIN patterns.event_commands1 e ON e.store = _store AND e.stream = _streams[i] AND e.command = c.id
            ORDER BY c.place LIMIT 1;
            outcome := coalesce(outcome, 0);
        END IF;
        IF outcome = 0 THEN
            SELECT e.version, e.number, e.stamp INTO version, number, _stamp FROM patterns.events1 e
            WHERE e.store = _store AND e.stream = _streams[i] ORDER BY e.version DESC LIMIT 1;
            version := coalesce(version, 0);
            number := coalesce(number, 0);
            -- Without a base, its comparisons are null, and only the version counts.
            IF version <> _expected[i] OR number <> _base_numbers[i] OR coalesce(_stamp, 0) <> _base_stamps[i] THEN
                outcome := 1;
            ELSIF _sizes[i] > 0 THEN
                IF _sizes[i] = 1 THEN
                    INSERT INTO patterns.events1 (store, shard, number, stream, version, kind, kind_version, payload, metadata, stamp)
                    VALUES (_store, _shard, _end + 1, _streams[i], version + 1, _kinds[_event + 1], _kind_versions[_event + 1],
                        _payloads[_event + 1], nullif(_metadata[_event + 1], ''), _stamps[i]);
                ELSE
                    INSERT INTO patterns.events1 (store, shard, number, stream, version, kind, kind_version, payload, metadata, stamp)
                    SELECT _store, _shard, _end + e.place, _streams[i], version + e.place, e.kind, e.kind_version, e.payload,
                        nullif(e.metadata, ''), _stamps[i]
                    FROM unnest(_kinds[_event + 1 : _event + _sizes[i]], _kind_versions[_event + 1 : _event + _sizes[i]],
                        _payloads[_event + 1 : _event + _sizes[i]], _metadata[_event + 1 : _event + _sizes[i]])
                        WITH ORDINALITY e (kind, kind_version, payload, metadata, place);
                END IF;
                IF _command_sizes[i] = 1 THEN
                    INSERT INTO patterns.event_commands1
                    VALUES (_store, _streams[i], _commands[_command + 1], version + _ends[_command + 1], _end + _ends[_command + 1]);
                ELSIF _command_sizes[i] > 1 THEN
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
