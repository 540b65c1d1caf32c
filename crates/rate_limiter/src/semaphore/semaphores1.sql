-- Times are milliseconds since the Unix epoch. `ends` is when the lease ends.
CREATE TYPE patterns.semaphore_ticket1 AS (id bytea, permits bigint, lease bigint, ends bigint);

-- A row for each key that has tickets, which are in the order of their arrival. `key` is the SHA-256 hash of the key, so that a key of any
-- length fits into the index. `ends` is when the last lease ends. It has no index, so that updates stay within their page.
CREATE TABLE patterns.semaphores1 (
    name text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    tickets patterns.semaphore_ticket1[] NOT NULL,
    ends bigint NOT NULL,
    PRIMARY KEY (name, key)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.02);

-- Applies changes to the queues of `_keys`, and returns a row for each key: the number of holders, and then the place of the ticket of each
-- change, or 0. The other arrays list the changes of all keys, and `_counts` says how many belong to each.
-- Actions: 0 removes a ticket, 1 renews it, 2 also adds it, and 3 adds it only if it holds a permit at once.
CREATE FUNCTION patterns.semaphore_exchange1(_name text, _keys bytea[], _counts int[], _actions int[], _ids bytea[], _permits bigint[],
    _leases bigint[])
RETURNS SETOF int[] LANGUAGE plpgsql AS $$
DECLARE
    _first int := 1;
    _last int;
    _now bigint;
    _stored patterns.semaphore_ticket1[];
    _queue patterns.semaphore_ticket1[];
    _queued_ids bytea[];
    _changed_ids bytea[];
    _ticket patterns.semaphore_ticket1;
    _action int;
    _holders int;
    _has_room boolean;
    _places int[];
BEGIN
    -- A key may have no row to lock. The order avoids deadlocks between calls.
    PERFORM pg_advisory_xact_lock(1936026977, hash)
    FROM (SELECT DISTINCT hashtext(_name || encode(key, 'hex')) AS hash FROM unnest(_keys) key ORDER BY 1) hashes;

    FOR k IN 1 .. cardinality(_keys) LOOP
        _last := _first + _counts[k] - 1;
        _changed_ids := _ids[_first : _last];
        _now := floor(extract(epoch FROM clock_timestamp()) * 1000);
        _stored := coalesce((SELECT tickets FROM patterns.semaphores1 WHERE name = _name AND key = sha256(_keys[k])), '{}');
        _queue := '{}'; _queued_ids := '{}'; _places := '{}'; _holders := 0;

        FOREACH _ticket IN ARRAY _stored LOOP
            _action := _actions[_first - 1 + array_position(_changed_ids, _ticket.id)];
            CONTINUE WHEN _ticket.ends <= _now OR _action = 0;

            -- More than a lease is left if the clock was set back.
            IF _action IS NOT NULL OR _ticket.ends > _now + _ticket.lease THEN
                _ticket.ends := _now + _ticket.lease;
            END IF;
            _holders := _holders + (_holders = cardinality(_queue) AND _holders < _ticket.permits)::int;
            _queue := array_append(_queue, _ticket);
            _queued_ids := array_append(_queued_ids, _ticket.id);
        END LOOP;

        FOR i IN _first .. _last LOOP
            _has_room := _holders = cardinality(_queue) AND _holders < _permits[i];
            IF (_actions[i] = 2 OR (_actions[i] = 3 AND _has_room)) AND _ids[i] <> ALL (_queued_ids) THEN
                _holders := _holders + _has_room::int;
                _queue := array_append(_queue, (_ids[i], _permits[i], _leases[i], _now + _leases[i])::patterns.semaphore_ticket1);
                _queued_ids := array_append(_queued_ids, _ids[i]);
            END IF;
            _places := array_append(_places, coalesce(array_position(_queued_ids, _ids[i]), 0));
        END LOOP;

        IF _queue <> _stored AND cardinality(_queue) = 0 THEN
            DELETE FROM patterns.semaphores1 WHERE name = _name AND key = sha256(_keys[k]);
        ELSIF _queue <> _stored THEN
            INSERT INTO patterns.semaphores1 VALUES (_name, sha256(_keys[k]), _queue, (SELECT max(ends) FROM unnest(_queue)))
            ON CONFLICT (name, key) DO UPDATE SET tickets = EXCLUDED.tickets, ends = EXCLUDED.ends;
        END IF;

        RETURN NEXT _holders || _places;
        _first := _last + 1;
    END LOOP;
END $$;
