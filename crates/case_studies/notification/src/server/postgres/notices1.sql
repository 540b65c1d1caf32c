-- `holder` is the process that owns the queue, and was last heard of at `heard`. Another process can take over when it has been silent for `lease`
-- milliseconds. `writes` is the number of its last write.
CREATE TABLE patterns.notice_queues1 (
    queue int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text COLLATE "C" NOT NULL UNIQUE,
    holder text,
    heard timestamptz,
    lease bigint NOT NULL DEFAULT 0,
    writes bigint NOT NULL DEFAULT 0
) WITH (fillfactor = 50);
-- `kind` is the place of the name in `notices`, `states`, `dead`, `keys`, `people`, `secrets`, `counters`, from 0. `whole` is a key that is too long for
-- an index: see `patterns.notice_key1`.
CREATE TABLE patterns.notice_values1 (
    queue int NOT NULL,
    kind int NOT NULL,
    key bytea NOT NULL,
    whole bytea,
    value bytea NOT NULL,
    PRIMARY KEY (queue, kind, key)
) WITH (fillfactor = 80);

CREATE FUNCTION patterns.notice_key1(_key bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(_key) < 512 THEN _key ELSE substr(_key, 1, 480) || sha256(_key) END
$$;

-- Takes a queue that no process owns, or whose owner was silent for too long. Returns its number, or null if another process owns it.
CREATE FUNCTION patterns.notice_claim1(_name text, _holder text, _lease bigint, _number bigint) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _queue int;
BEGIN
    IF NOT EXISTS (SELECT FROM patterns.notice_queues1 WHERE name = _name) THEN
        INSERT INTO patterns.notice_queues1 (name) VALUES (_name) ON CONFLICT DO NOTHING;
    END IF;
    UPDATE patterns.notice_queues1 SET holder = _holder, heard = clock_timestamp(), lease = _lease, writes = _number
    WHERE name = _name AND (holder IS NULL OR holder = _holder OR heard + lease * interval '1 ms' <= clock_timestamp())
    RETURNING queue INTO _queue;
    IF NOT FOUND THEN
        -- If the clock was set back, the lease begins anew.
        UPDATE patterns.notice_queues1 SET heard = clock_timestamp() WHERE name = _name AND heard > clock_timestamp();
    END IF;
    RETURN _queue;
END $$;

-- Removes and sets values, and extends the lease. Returns false, with nothing written, if another process owns the queue, or if a later write came
-- first.
CREATE FUNCTION patterns.notice_write1(_queue int, _holder text, _lease bigint, _number bigint, _removed_kinds int[], _removed bytea[],
    _kinds int[], _keys bytea[], _values bytea[]) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    UPDATE patterns.notice_queues1 SET heard = clock_timestamp(), lease = _lease, writes = _number
    WHERE queue = _queue AND holder = _holder AND writes < _number;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    FOR i IN 1 .. cardinality(_removed) LOOP
        DELETE FROM patterns.notice_values1
        WHERE queue = _queue AND kind = _removed_kinds[i] AND key = patterns.notice_key1(_removed[i]);
    END LOOP;
    INSERT INTO patterns.notice_values1 (queue, kind, key, whole, value)
    SELECT _queue, u.kind, patterns.notice_key1(u.key), CASE WHEN length(u.key) >= 512 THEN u.key END, u.value
    FROM unnest(_kinds, _keys, _values) u (kind, key, value)
    ON CONFLICT (queue, kind, key) DO UPDATE SET value = EXCLUDED.value;
    RETURN true;
END $$;
