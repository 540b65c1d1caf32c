-- A key that does not fit into the index is stored as its SHA-256, with the bits of its rule inverted, so that no other key shares the row.
-- Keys of up to 2,400 bytes always fit. Longer ones fit if they compress well, which only an insertion shows.

-- Returns for each key its state, the time of the state, and the time of the server. The first two are null for a key with its full quota.
CREATE OR REPLACE FUNCTION patterns.limits_read1(_name text, _keys bytea[], _rules bigint[])
RETURNS TABLE (state bytea, at bigint, now bigint) LANGUAGE sql AS $$
    SELECT l.state, l.at, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
    FROM unnest(_keys, _rules) WITH ORDINALITY u (key, rule, place)
    LEFT JOIN LATERAL (
        SELECT l.state, l.at FROM patterns.limits1 l
        WHERE l.name = _name AND l.key = ANY (ARRAY[u.key, CASE WHEN length(u.key) > 2400 THEN sha256(u.key) END])
            AND l.rule = CASE WHEN l.key = u.key THEN u.rule ELSE ~u.rule END
        LIMIT 1
    ) l ON true
    ORDER BY u.place
$$;

-- Replaces the state of each key that still has the state `_before` with the time `_before_at`. Returns the indexes of these keys, from 1.
-- The keys must be sorted by their bytes, which avoids deadlocks between calls.
CREATE OR REPLACE FUNCTION patterns.limits_write1(_name text, _keys bytea[], _rules bigint[], _states bytea[], _at bigint[], _fresh bigint[],
    _before bytea[], _before_at bigint[])
RETURNS SETOF int LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 1 .. cardinality(_keys) LOOP
        IF _before[i] IS NOT NULL THEN
            UPDATE patterns.limits1 SET state = _states[i], at = _at[i], fresh = _fresh[i]
            WHERE name = _name AND key = _keys[i] AND rule = _rules[i] AND state = _before[i] AND at = _before_at[i];
            IF NOT FOUND AND length(_keys[i]) > 2400 THEN
                UPDATE patterns.limits1 SET state = _states[i], at = _at[i], fresh = _fresh[i]
                WHERE name = _name AND key = sha256(_keys[i]) AND rule = ~_rules[i] AND state = _before[i] AND at = _before_at[i];
            END IF;
        ELSIF length(_keys[i]) <= 2400 THEN
            INSERT INTO patterns.limits1 VALUES (_name, _keys[i], _rules[i], _states[i], _at[i], _fresh[i]) ON CONFLICT DO NOTHING;
        ELSE
            BEGIN
                INSERT INTO patterns.limits1 VALUES (_name, _keys[i], _rules[i], _states[i], _at[i], _fresh[i]) ON CONFLICT DO NOTHING;
            EXCEPTION WHEN program_limit_exceeded THEN
                INSERT INTO patterns.limits1 VALUES (_name, sha256(_keys[i]), ~_rules[i], _states[i], _at[i], _fresh[i])
                ON CONFLICT DO NOTHING;
            END;
        END IF;
        IF FOUND THEN
            RETURN NEXT i;
        END IF;
    END LOOP;
END $$;
