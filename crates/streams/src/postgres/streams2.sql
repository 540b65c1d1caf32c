-- Records without a position yet. A transaction inserts them here if it cannot wait for the lock of their partition, or cannot see its end.
-- Whoever locks the partition after their commit moves them to `stream_records1` first, in the order of `id`.
CREATE TABLE patterns.stream_pending2 (
    stream int NOT NULL,
    partition int NOT NULL,
    id bigint GENERATED ALWAYS AS IDENTITY,
    key bytea,
    payload bytea NOT NULL,
    headers bytea,
    PRIMARY KEY (stream, partition, id)
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0);

-- The functions of running services use the new table at once, so it gets the rights of the table of records.
DO $$
DECLARE
    _grant record;
BEGIN
    FOR _grant IN
        SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
        FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) a
        WHERE c.oid = 'patterns.stream_records1'::regclass
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', _grant.privilege_type, 'patterns.stream_pending2'::regclass, _grant.grantee);
    END LOOP;
END $$;

-- The table has no key, and a publication for all tables refuses updates of such a table without this.
ALTER TABLE patterns.stream_vacuum1 REPLICA IDENTITY FULL;

-- Returns whether the transaction sees the tables as of its start.
CREATE FUNCTION patterns.stream_has_snapshot2() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('transaction_isolation') IN ('repeatable read', 'serializable')
$$;

-- Locks partitions, and returns each of them once. Raises `lock_not_available` if one is held for longer than a commit usually takes.
CREATE FUNCTION patterns.stream_lock2(_stream int, _partitions int[]) RETURNS int[] LANGUAGE plpgsql SET lock_timeout = '20ms' AS $$
BEGIN
    RETURN ARRAY(SELECT p.partition FROM patterns.stream_partitions1 p WHERE p.stream = _stream AND p.partition = ANY (_partitions)
        ORDER BY p.partition FOR NO KEY UPDATE);
END $$;

-- Moves the oldest pending records of a locked partition to its end: at most 4,096, and about 2 MiB. Returns whether there may be more.
CREATE FUNCTION patterns.stream_move2(_stream int, _partition int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _last bigint := coalesce((SELECT max(r.position) FROM patterns.stream_records1 r
        WHERE r.stream = _stream AND r.partition = _partition), -1);
    _ids bigint[];
    _found int;
BEGIN
    SELECT array_agg(o.id) FILTER (WHERE o.before < 2097152), count(*) INTO _ids, _found FROM (
        SELECT n.id, sum(octet_length(n.payload)) OVER (ORDER BY n.id) - octet_length(n.payload) AS before
        FROM patterns.stream_pending2 n WHERE n.stream = _stream AND n.partition = _partition ORDER BY n.id LIMIT 4096
    ) o;

    WITH moved AS (
        DELETE FROM patterns.stream_pending2 n WHERE n.stream = _stream AND n.partition = _partition AND n.id = ANY (_ids)
        RETURNING n.id, n.key, n.payload, n.headers
    )
    INSERT INTO patterns.stream_records1
    SELECT _stream, _partition, _last + row_number() OVER (ORDER BY m.id), m.key, m.payload, m.headers FROM moved m;

    RETURN _found = 4096 OR _found > coalesce(cardinality(_ids), 0);
END $$;

-- Prepares locked partitions for new records, by moving their pending records: all of them if `_all`, otherwise one batch. Returns the
-- partitions in which none are left.
CREATE FUNCTION patterns.stream_prepare2(_stream int, _partitions int[], _all boolean) RETURNS int[] LANGUAGE plpgsql AS $$
DECLARE
    _partition int;
BEGIN
    -- An old snapshot shows an old end. The primary key refuses the next position only until its record is deleted. By then the last
    -- visible record is deleted too, or the start of an empty partition has moved, and locking that row raises `serialization_failure`.
    IF patterns.stream_has_snapshot2() THEN
        FOR _partition IN SELECT DISTINCT u FROM unnest(_partitions) u ORDER BY u LOOP
            PERFORM FROM patterns.stream_records1 r WHERE r.stream = _stream AND r.partition = _partition
            ORDER BY r.position DESC LIMIT 1 FOR KEY SHARE;
            IF NOT FOUND THEN
                PERFORM FROM patterns.stream_progress1 p WHERE p.stream = _stream AND p.name = '' AND p.partition = _partition FOR SHARE;
            END IF;
        END LOOP;
    END IF;

    IF NOT EXISTS (SELECT FROM patterns.stream_pending2 n WHERE n.stream = _stream) THEN
        RETURN _partitions;
    END IF;

    FOR _partition IN SELECT DISTINCT u FROM unnest(_partitions) u LOOP
        CONTINUE WHEN NOT EXISTS (SELECT FROM patterns.stream_pending2 n WHERE n.stream = _stream AND n.partition = _partition);
        WHILE patterns.stream_move2(_stream, _partition) LOOP
            IF NOT _all THEN
                _partitions := array_remove(_partitions, _partition);
                EXIT;
            END IF;
        END LOOP;
    END LOOP;
    RETURN _partitions;
END $$;

-- Inserts the records of the partitions `_prepared`, which names each once. Returns for each the position of its first new record.
CREATE FUNCTION patterns.stream_insert2(_stream int, _prepared int[], _partitions int[], _keys bytea[], _payloads bytea[], _headers bytea[])
RETURNS TABLE (partition int, first bigint) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY WITH ends AS MATERIALIZED (
        SELECT p.partition, coalesce((SELECT max(r.position) FROM patterns.stream_records1 r
            WHERE r.stream = _stream AND r.partition = p.partition), -1) AS last
        FROM unnest(_prepared) p (partition)
    ), added AS (
        INSERT INTO patterns.stream_records1
        SELECT _stream, r.partition, e.last + row_number() OVER (PARTITION BY r.partition ORDER BY r.place), r.key, r.payload, r.headers
        FROM unnest(_partitions, _keys, _payloads, _headers) WITH ORDINALITY r (partition, key, payload, headers, place)
        JOIN ends e ON e.partition = r.partition
    )
    SELECT e.partition, e.last + 1 FROM ends e;
END $$;

-- Appends records in the given order, and waits for the locks of their partitions. Returns for each partition the position of its first
-- new record.
CREATE OR REPLACE FUNCTION patterns.stream_append1(_stream int, _partitions int[], _keys bytea[], _payloads bytea[], _headers bytea[])
RETURNS TABLE (partition int, first bigint) LANGUAGE plpgsql AS $$
DECLARE
    _locked int[];
BEGIN
    _locked := ARRAY(SELECT p.partition FROM patterns.stream_partitions1 p WHERE p.stream = _stream AND p.partition = ANY (_partitions)
        ORDER BY p.partition FOR NO KEY UPDATE);

    _locked := patterns.stream_prepare2(_stream, _locked, true);
    RETURN QUERY SELECT * FROM patterns.stream_insert2(_stream, _locked, _partitions, _keys, _payloads, _headers);
END $$;

-- The same, but leaves out the partitions that another transaction holds, and those with many pending records. They have no row.
CREATE FUNCTION patterns.stream_try_append2(_stream int, _partitions int[], _keys bytea[], _payloads bytea[], _headers bytea[])
RETURNS TABLE (partition int, first bigint) LANGUAGE plpgsql AS $$
DECLARE
    _locked int[];
BEGIN
    BEGIN
        _locked := patterns.stream_lock2(_stream, _partitions);
    EXCEPTION WHEN lock_not_available THEN
        _locked := ARRAY(SELECT p.partition FROM patterns.stream_partitions1 p
            WHERE p.stream = _stream AND p.partition = ANY (_partitions) FOR NO KEY UPDATE SKIP LOCKED);
    END;

    _locked := patterns.stream_prepare2(_stream, _locked, false);
    RETURN QUERY SELECT * FROM patterns.stream_insert2(_stream, _locked, _partitions, _keys, _payloads, _headers);
END $$;

-- Appends records in a transaction that does other work too. Returns the rows of `stream_append1`. If the records are pending instead,
-- returns a row for each of them, with the partition -1 and its id.
CREATE FUNCTION patterns.stream_append_in2(_stream int, _partitions int[], _keys bytea[], _payloads bytea[], _headers bytea[])
RETURNS TABLE (partition int, first bigint) LANGUAGE plpgsql AS $$
DECLARE
    -- Empty before the first call of a transaction, then `locks` or `pending`.
    _mode text := coalesce(current_setting('patterns_streams.append_mode', true), '');
BEGIN
    IF _mode = '' THEN
        _mode := set_config('patterns_streams.append_mode', 'locks', true);

        -- A transaction that holds no partition can wait without a deadlock.
        IF NOT patterns.stream_has_snapshot2() THEN
            RETURN QUERY SELECT * FROM patterns.stream_append1(_stream, _partitions, _keys, _payloads, _headers);
            RETURN;
        END IF;

        -- Serializable transactions that read the ends of partitions at the same time fail each other at their commits. So one does not try
        -- if the stream is in use: `xmax` is the last transaction that has locked a partition, and here it began after the snapshot.
        IF current_setting('transaction_isolation') = 'serializable' AND EXISTS (
            SELECT FROM patterns.stream_partitions1 p
            WHERE p.stream = _stream AND age(p.xmax) <= age(pg_snapshot_xmax(pg_current_snapshot())::xid)
        ) THEN
            _mode := 'pending';
        END IF;
    END IF;

    IF _mode = 'locks' THEN
        BEGIN
            PERFORM patterns.stream_lock2(_stream, _partitions);
            RETURN QUERY SELECT * FROM patterns.stream_append1(_stream, _partitions, _keys, _payloads, _headers);
            RETURN;
        EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure OR unique_violation THEN
            NULL;
        END;
    END IF;

    PERFORM set_config('patterns_streams.append_mode', 'pending', true);
    RETURN QUERY WITH added AS (
        INSERT INTO patterns.stream_pending2 (stream, partition, key, payload, headers)
        SELECT _stream, r.partition, r.key, r.payload, r.headers
        FROM unnest(_partitions, _keys, _payloads, _headers) WITH ORDINALITY r (partition, key, payload, headers, place) ORDER BY r.place
        RETURNING id
    )
    SELECT -1, a.id FROM added a ORDER BY a.id;
END $$;

-- Appends one record, which gets its position after the commit. It takes no lock. The stream is identified by its name.
CREATE OR REPLACE FUNCTION patterns.stream_append1(_name text, _key bytea, _payload bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _hash bytea := sha256(_key);
    _place int := CASE WHEN length(_key) > 0 THEN get_byte(_hash, 0) * 65536 + get_byte(_hash, 1) * 256 + get_byte(_hash, 2)
        ELSE floor(random() * 16777216) END;
BEGIN
    INSERT INTO patterns.stream_pending2 (stream, partition, key, payload)
    SELECT s.stream, _place % s.partitions, _key, _payload FROM patterns.streams1 s WHERE s.name = _name;
    IF NOT FOUND THEN
        RAISE invalid_parameter_value USING MESSAGE = format('there is no stream %s', _name);
    END IF;
END $$;

-- Stores the progress of the partitions `_saved` that `_owner` still owns, and returns a row with the position -1 for each of them.
-- Then gives positions to pending records of the partitions `_read`, and returns their next records, starting at the positions `_next`: at
-- most `_each` per partition, `_most` in total, and about 8 MiB.
CREATE OR REPLACE FUNCTION patterns.stream_take1(_stream int, _name text, _owner bigint, _saved int[], _lows bigint[], _progress bytea[],
    _read int[], _next bigint[], _each int, _most int)
RETURNS TABLE (partition int, "position" bigint, key bytea, payload bytea, headers bytea) LANGUAGE plpgsql AS $$
DECLARE
    _locked int[];
BEGIN
    IF cardinality(_saved) > 0 THEN
        RETURN QUERY UPDATE patterns.stream_progress1 p SET low = u.low, progress = u.progress
        FROM unnest(_saved, _lows, _progress) u (partition, low, progress)
        WHERE p.stream = _stream AND p.name = _name AND p.partition = u.partition AND p.owner = _owner
        RETURNING p.partition, -1::bigint, NULL::bytea, NULL::bytea, NULL::bytea;
    END IF;

    IF cardinality(_read) > 0 THEN
        IF EXISTS (SELECT FROM patterns.stream_pending2 n WHERE n.stream = _stream) THEN
            _locked := ARRAY(SELECT p.partition FROM patterns.stream_partitions1 p
                WHERE p.stream = _stream AND p.partition = ANY (_read)
                    AND EXISTS (SELECT FROM patterns.stream_pending2 n WHERE n.stream = _stream AND n.partition = p.partition OFFSET 0)
                FOR NO KEY UPDATE SKIP LOCKED);
            PERFORM patterns.stream_prepare2(_stream, _locked, false);
        END IF;

        RETURN QUERY SELECT f.partition, f.position, f.key, f.payload, f.headers FROM (
            SELECT u.partition, r.position, r.key, r.payload, r.headers, u.place,
                sum(octet_length(r.payload)) OVER (ORDER BY u.place, r.position) - octet_length(r.payload) AS before
            FROM unnest(_read, _next) WITH ORDINALITY u (partition, next, place), LATERAL (
                SELECT r.position, r.key, r.payload, r.headers FROM patterns.stream_records1 r
                WHERE r.stream = _stream AND r.partition = u.partition AND r.position >= u.next ORDER BY r.position LIMIT _each
            ) r
            ORDER BY u.place, r.position LIMIT _most
        ) f WHERE f.before < 8388608;
    END IF;
END $$;
