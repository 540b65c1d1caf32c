-- The table is logged, so that usage survives a crash or a failover. Writes commit asynchronously, so that no decision waits for the disk
-- or a standby. Earlier releases call the same function, and get both.
ALTER TABLE patterns.limits1 SET LOGGED;

-- Replaces the state of each key that still has the state `_before` with the time `_before_at`. Returns the indexes of these keys, from 1.
-- The keys must be sorted by their bytes, which avoids deadlocks between calls.
CREATE OR REPLACE FUNCTION patterns.limits_write1(_name text, _keys bytea[], _rules bigint[], _states bytea[], _at bigint[], _fresh bigint[],
    _before bytea[], _before_at bigint[])
RETURNS SETOF int LANGUAGE plpgsql AS $$
BEGIN
    -- A SET clause on the function would end before the commit.
    PERFORM set_config('synchronous_commit', 'off', true);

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
