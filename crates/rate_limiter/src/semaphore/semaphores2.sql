-- Earlier releases call the same function, with the same arguments and results: see semaphores1.sql.
--
-- The plans of a function are kept. One that was made while the table was empty must not scan it, also behind a pooler, where the session
-- has no settings of ours.
CREATE OR REPLACE FUNCTION patterns.semaphore_exchange1(_name text, _keys bytea[], _counts int[], _actions int[], _ids bytea[],
    _permits bigint[], _leases bigint[])
RETURNS SETOF int[] LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    -- The index of each change by its id, which is unique among all keys. An object is searched by halves, and needs no plan for a join.
    _indexes jsonb := (SELECT jsonb_object_agg(encode(id, 'hex'), index) FROM unnest(_ids) WITH ORDINALITY changes (id, index));
    _index int;
    -- The number of changes that belong to earlier keys.
    _offset int := 0;
    _key bytea;
    _now bigint;
    _stored patterns.semaphore_ticket1[];
    _queue patterns.semaphore_ticket1[];
    _ticket patterns.semaphore_ticket1;
    _last_end bigint;
    _holders int;
    _has_room boolean;
    _places int[];
BEGIN
    -- A key may have no row to lock. The order avoids deadlocks between calls.
    PERFORM pg_advisory_xact_lock(1936026977, hash)
    FROM (SELECT DISTINCT hashtext(_name || encode(key, 'hex')) AS hash FROM unnest(_keys) key ORDER BY 1) hashes;

    FOR k IN 1 .. cardinality(_keys) LOOP
        _key := sha256(_keys[k]);
        _now := floor(extract(epoch FROM clock_timestamp()) * 1000);
        _stored := coalesce((SELECT tickets FROM patterns.semaphores1 WHERE name = _name AND key = _key), '{}');
        _queue := '{}'; _last_end := 0; _holders := 0;
        _places := array_fill(0, ARRAY[_counts[k]]);

        FOREACH _ticket IN ARRAY _stored LOOP
            _index := (_indexes -> encode(_ticket.id, 'hex'))::int;
            CONTINUE WHEN _ticket.ends <= _now OR _actions[_index] = 0;

            IF _index IS NOT NULL THEN
                _ticket.ends := _now + _ticket.lease;
                _places[_index - _offset] := cardinality(_queue) + 1;
            ELSIF _ticket.ends > _now + _ticket.lease THEN
                -- The clock was set back.
                _ticket.ends := _now + _ticket.lease;
            END IF;
            _holders := _holders + (_holders = cardinality(_queue) AND _holders < _ticket.permits)::int;
            _queue := array_append(_queue, _ticket);
            _last_end := greatest(_last_end, _ticket.ends);
        END LOOP;

        FOR i IN _offset + 1 .. _offset + _counts[k] LOOP
            CONTINUE WHEN _actions[i] < 2 OR _places[i - _offset] > 0;

            _has_room := _holders = cardinality(_queue) AND _holders < _permits[i];
            IF _actions[i] = 2 OR _has_room THEN
                _holders := _holders + _has_room::int;
                _queue := array_append(_queue, (_ids[i], _permits[i], _leases[i], _now + _leases[i])::patterns.semaphore_ticket1);
                _last_end := greatest(_last_end, _now + _leases[i]);
                _places[i - _offset] := cardinality(_queue);
            END IF;
        END LOOP;

        IF cardinality(_queue) = 0 AND cardinality(_stored) > 0 THEN
            DELETE FROM patterns.semaphores1 WHERE name = _name AND key = _key;
        ELSIF _queue <> _stored THEN
            INSERT INTO patterns.semaphores1 VALUES (_name, _key, _queue, _last_end)
            ON CONFLICT (name, key) DO UPDATE SET tickets = EXCLUDED.tickets, ends = EXCLUDED.ends;
        END IF;

        RETURN NEXT _holders || _places;
        _offset := _offset + _counts[k];
    END LOOP;
END $$;
