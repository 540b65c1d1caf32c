-- Jobs. Mirrors src/jobs/rule.rs, which explains the rule, and uses the numbers of src/jobs/lane.rs and src/jobs/store.rs. Times are
-- microseconds since 1970.
--
-- A push only inserts, so a user's transaction holds nothing that others need. Everything else runs under the advisory lock of the kind.
-- Texts are stored as bytes, because an imported job need not be valid in the database's encoding.
--
-- Lanes: 1-9 plain, 10-18 fair, 19 pending, 20 deferred, 21 running, 22 crashed, 23 last chance, 24 done, 25 cancelled, 26 blocked,
-- 27 dead. Lane 28 has the unique jobs that have not replaced their predecessors yet.
CREATE TABLE patterns.job_rows1 (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    turn bigint NOT NULL,
    pushed_at bigint NOT NULL,
    due bigint NOT NULL,
    started_at bigint NOT NULL DEFAULT 0,
    token bigint NOT NULL DEFAULT 0,
    -- The place in the line of its key, and that among the key's unique jobs. A job keeps them after it has run. So a lookup of the last
    -- one ends at once, even if an old snapshot keeps the index entries of all earlier row versions.
    place bigint,
    unique_place bigint,
    -- A hash of the jobs that take turns as one tenant, while this one is in a fair lane.
    share bigint,
    attempts int NOT NULL,
    failures int NOT NULL,
    crashes int NOT NULL DEFAULT 0,
    postponements int NOT NULL DEFAULT 0,
    misreads int NOT NULL DEFAULT 0,
    lane smallint NOT NULL,
    priority smallint NOT NULL,
    -- 0 for a free slot, 1 ahead, 2 as its last chance.
    purpose smallint NOT NULL DEFAULT 0,
    is_timed boolean NOT NULL,
    is_cancelled boolean NOT NULL DEFAULT false,
    kind text COLLATE "C" NOT NULL,
    -- A hash of the kind and the key.
    line bytea,
    key bytea NOT NULL,
    tenant bytea NOT NULL,
    payload bytea NOT NULL,
    headers bytea NOT NULL,
    error bytea NOT NULL,
    output bytea NOT NULL DEFAULT ''
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0);
-- No two indexes share their first column, so each statement can use only one, whatever the statistics say.
CREATE INDEX job_rows1_lanes ON patterns.job_rows1 (kind, lane, turn, id);
CREATE INDEX job_rows1_lines ON patterns.job_rows1 (line, place) WHERE place IS NOT NULL;
CREATE INDEX job_rows1_uniques ON patterns.job_rows1 (line, unique_place) WHERE unique_place IS NOT NULL;
CREATE INDEX job_rows1_shares ON patterns.job_rows1 (share, turn) WHERE share IS NOT NULL;

-- The state of each kind. A change adds a row with the next version, so a reader passes no dead ones.
CREATE TABLE patterns.job_heads1 (
    kind text COLLATE "C",
    version bigint,
    is_paused boolean NOT NULL,
    is_fair_next boolean NOT NULL,
    last_place bigint NOT NULL,
    active_at bigint NOT NULL,
    resumed_at bigint NOT NULL,
    -- The *floor* of each lane: a turn and an id below which it has no job, unless a note says so. Every scan starts there, so it passes
    -- no index entries of jobs that have moved on. 2^62 stands for an empty lane.
    turns bigint[] NOT NULL,
    ids bigint[] NOT NULL,
    served bigint[] NOT NULL,
    -- The workers that have a free slot. Only the first is woken, or else each job would cost a call of each.
    idle bigint[] NOT NULL,
    -- The notes that are left belong to these transactions, or to later ones. That holds only for this start of the server.
    notes_from xid8,
    notes_open xid8[],
    server_start timestamptz,
    PRIMARY KEY (kind, version)
);

-- A push cannot lower a floor, because it takes no lock. So it leaves a *note*, which is found by the id of its transaction.
CREATE TABLE patterns.job_notes1 (
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    turn bigint NOT NULL,
    id bigint NOT NULL,
    lane smallint NOT NULL,
    kind text COLLATE "C" NOT NULL
) WITH (autovacuum_vacuum_cost_delay = 0);
CREATE INDEX job_notes1_xids ON patterns.job_notes1 (kind, xid);
-- The table has no key, and a publication for all tables refuses deletes from such a table without this.
ALTER TABLE patterns.job_notes1 REPLICA IDENTITY FULL;

CREATE TABLE patterns.job_schedules1 (
    kind text COLLATE "C",
    key bytea,
    last_time bigint NOT NULL DEFAULT 0,
    next_time bigint NOT NULL,
    run bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (kind, key)
);

CREATE FUNCTION patterns.job_now1() RETURNS bigint LANGUAGE sql AS $$
    SELECT (date_part('epoch', clock_timestamp()) * 1e6)::bigint
$$;

-- These return NULL for empty or invalid bytes, so that one such job does not fail a query of the view.
CREATE FUNCTION patterns.job_text1(_bytes bytea) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN nullif(convert_from(_bytes, 'UTF8'), '');
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END $$;

CREATE FUNCTION patterns.job_json1(_bytes bytea) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN nullif(convert_from(_bytes, 'UTF8'), '')::jsonb;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN NULL;
END $$;

-- For users. `FOR UPDATE` does not reach into a `WITH` query, so no query of the view can lock a job and stall its kind.
CREATE VIEW patterns.jobs AS WITH job AS NOT MATERIALIZED (SELECT * FROM patterns.job_rows1)
SELECT id, kind,
    CASE WHEN lane = 21 THEN 'running' WHEN lane = 24 THEN 'done' WHEN lane = 25 THEN 'cancelled' WHEN lane = 27 THEN 'dead'
        WHEN (lane <= 9 OR lane IN (19, 28)) AND turn > 0 AND due > date_part('epoch', statement_timestamp()) * 1e6 THEN 'scheduled'
        ELSE 'waiting' END AS state,
    priority, patterns.job_text1(key) AS key, patterns.job_text1(tenant) AS tenant, patterns.job_json1(payload) AS payload, attempts,
    patterns.job_text1(error) AS error, patterns.job_json1(output) AS output, to_timestamp(pushed_at / 1e6) AS pushed_at,
    to_timestamp(CASE WHEN lane = 20 THEN turn ELSE due END / 1e6) AS due_at, to_timestamp(nullif(started_at, 0) / 1e6) AS started_at,
    CASE WHEN lane IN (24, 25, 27) THEN to_timestamp(turn / 1e6) END AS ended_at
FROM job;

-- Roles that could use jobs in streams get the same rights here. One that could only add jobs still cannot read them.
DO $$
DECLARE
    _grant record;
BEGIN
    FOR _grant IN
        SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
        FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) a
        WHERE c.oid = 'patterns.stream_pending2'::regclass
    LOOP
        EXECUTE format('GRANT %s ON %s, %s, %s, %s TO %s', _grant.privilege_type, 'patterns.job_rows1'::regclass,
            'patterns.job_heads1'::regclass, 'patterns.job_notes1'::regclass, 'patterns.job_schedules1'::regclass, _grant.grantee);

        IF _grant.privilege_type = 'SELECT' THEN
            EXECUTE format('GRANT SELECT ON %s TO %s', 'patterns.jobs'::regclass, _grant.grantee);
        ELSIF _grant.privilege_type = 'INSERT' THEN
            EXECUTE format('GRANT SELECT (id, lane, turn) ON %s TO %s', 'patterns.job_rows1'::regclass, _grant.grantee);
            EXECUTE format('GRANT SELECT ON %s TO %s', 'patterns.job_heads1'::regclass, _grant.grantee);
        END IF;
    END LOOP;
END $$;

-- Deletes the timers that 0.2 has stored for these unique keys, and returns whether there were any. One that is locked is being
-- imported or replaced.
CREATE FUNCTION patterns.job_delete_timers1(_kind text, _keys bytea[]) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    IF to_regclass('patterns.stream_timers1') IS NULL THEN
        RETURN false;
    END IF;

    DELETE FROM patterns.stream_timers1 WHERE ctid = ANY (ARRAY(
        SELECT t.ctid FROM patterns.streams1 s, unnest(_keys) k, LATERAL (
            SELECT ctid FROM patterns.stream_timers1 WHERE stream = s.stream AND id = 'u'::bytea || k FOR UPDATE SKIP LOCKED
        ) t WHERE s.name = _kind));
    RETURN FOUND;
END $$;

-- Adds jobs, and returns their ids in order. The arrays have the fields of `NewJob`. A missing element counts as 0 or as empty.
CREATE FUNCTION patterns.job_push1(_kind text, _origins int[], _priorities int[], _times bigint[], _delays bigint[], _attempts int[],
    _failures int[], _keys bytea[], _tenants bytea[], _payloads bytea[], _headers bytea[], _errors bytea[])
RETURNS bigint[] LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    _now bigint := patterns.job_now1();
    _ids bigint[];
BEGIN
    IF 2 = ANY (_origins) THEN
        PERFORM patterns.job_delete_timers1(_kind, ARRAY(SELECT key FROM unnest(_origins, _keys) j (origin, key) WHERE origin = 2));
    END IF;

    WITH added AS (
        INSERT INTO patterns.job_rows1 (kind, lane, turn, pushed_at, due, is_timed, priority, attempts, failures, line, key, tenant, payload,
            headers, error)
        SELECT _kind,
            CASE WHEN origin IN (2, 6) THEN 28 WHEN origin = 4 THEN 27 WHEN origin = 3 OR key <> '' THEN 19
                WHEN coalesce(tenant, '') = '' THEN priority WHEN due <= _now THEN 20 ELSE 19 END,
            CASE WHEN origin = 3 THEN coalesce(time, 0) WHEN origin = 6 THEN 0 WHEN origin = 2 THEN _now ELSE due END,
            _now, due, origin NOT IN (0, 3, 4), priority, coalesce(attempts, 0), coalesce(failures, 0),
            CASE WHEN key <> '' THEN patterns.job_line1(_kind, key) END,
            coalesce(key, ''), coalesce(tenant, ''), payload, coalesce(headers, ''), coalesce(error, '')
        FROM unnest(_origins, _priorities, _times, _delays, _attempts, _failures, _keys, _tenants, _payloads, _headers, _errors)
                j (origin, priority, time, delay, attempts, failures, key, tenant, payload, headers, error),
            LATERAL (SELECT least(CASE WHEN origin >= 4 THEN time ELSE greatest(time, _now + coalesce(delay, 0)) END, 9007199254740991)) d (due)
        RETURNING lane, turn, id
    ), noted AS (
        INSERT INTO patterns.job_notes1 (kind, lane, turn, id) SELECT _kind, lane, min(turn), min(id) FROM added GROUP BY lane
    )
    SELECT array_agg(id ORDER BY id) INTO _ids FROM added;
    RETURN _ids;
END $$;

-- The name of a kind has no spaces.
CREATE FUNCTION patterns.job_line1(_kind text, _key bytea) RETURNS bytea LANGUAGE sql STABLE AS $$
    SELECT sha256(convert_to(_kind || ' ', 'UTF8') || _key)
$$;

-- Wakes a worker. A transaction that notifies holds a lock of the whole server until it has committed. So call this in one that writes
-- nothing, and therefore waits for no disk.
CREATE FUNCTION patterns.job_ring1(_kind text) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    PERFORM pg_notify('patterns', h.idle[1]::text)
    FROM (SELECT idle FROM patterns.job_heads1 WHERE kind = _kind ORDER BY version DESC LIMIT 1) h WHERE h.idle <> '{}';
END $$;

-- Rings if `_is_due`, or if one of these transactions has ended. Returns those that have not.
CREATE FUNCTION patterns.job_ring_after1(_kind text, _is_due boolean, _xids bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    _snapshot pg_snapshot := pg_current_snapshot();
    _open bigint[] := ARRAY(SELECT x FROM unnest(_xids) x WHERE NOT pg_visible_in_snapshot(x::text::xid8, _snapshot));
BEGIN
    IF _is_due OR cardinality(_open) < cardinality(_xids) THEN
        -- A step that began before the commit has missed the job, and may be about to list its worker as idle.
        PERFORM pg_advisory_xact_lock_shared('patterns.job_heads1'::regclass::oid::int, hashtext(_kind));
        PERFORM patterns.job_ring1(_kind);
    END IF;
    RETURN _open;
END $$;

-- The following functions run under the lock of a kind, and with the planner settings of `job_step1` and `job_operate1`. Those that have
-- changed a job set the version of the head to NULL.

CREATE FUNCTION patterns.job_lower1(INOUT h patterns.job_heads1, _lane int, _turn bigint, _id bigint) LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF (_turn, _id) < (h.turns[_lane], h.ids[_lane]) THEN
        h.turns[_lane] := _turn;
        h.ids[_lane] := _id;
    END IF;
    h.version := NULL;
END $$;

-- The first jobs of a lane.
CREATE FUNCTION patterns.job_first1(h patterns.job_heads1, _lane int, _until bigint, _limit int)
RETURNS TABLE (row_id tid, id bigint, turn bigint, due bigint, token bigint, place bigint, failures int, priority smallint, line bytea,
    tenant bytea, size int) LANGUAGE sql STABLE AS $$
    SELECT ctid, id, turn, due, token, place, failures, priority, line, tenant, octet_length(payload) + octet_length(headers)
    FROM patterns.job_rows1 WHERE kind = h.kind AND lane = _lane AND (turn, id) >= (h.turns[_lane], h.ids[_lane]) AND turn <= _until
    ORDER BY turn, id LIMIT _limit
$$;

-- Lowers a floor by the notes that were committed since `job_open1`. It is stable, so it sees the same pushes as the statement that calls
-- it. Otherwise that could find a later job of a key, and miss an earlier one.
CREATE FUNCTION patterns.job_with_late_notes1(INOUT h patterns.job_heads1, _lane int) LANGUAGE plpgsql STABLE AS $$
DECLARE
    _from xid8 := CASE WHEN h.server_start = pg_postmaster_start_time() THEN h.notes_from ELSE '0' END;
    r record;
BEGIN
    -- A floor of 0 cannot be lowered, and is what `job_open1` leaves while many notes are unread.
    IF h.turns[_lane] = 0 AND h.ids[_lane] = 0 THEN
        RETURN;
    END IF;

    SELECT min(turn) AS turn, min(id) AS id INTO r FROM (
        SELECT lane, turn, id FROM patterns.job_notes1 WHERE kind = h.kind AND xid >= _from
        UNION ALL SELECT n.* FROM unnest(h.notes_open) x, LATERAL (
            SELECT lane, turn, id FROM patterns.job_notes1 WHERE kind = h.kind AND xid = x OFFSET 0) n
    ) n WHERE lane = _lane;
    h := patterns.job_lower1(h, _lane, r.turn, r.id);
END $$;

-- Raises a floor to the first job. Among future turns it looks only a minute ahead, because each cancelled job has left an entry there.
CREATE FUNCTION patterns.job_raise1(INOUT h patterns.job_heads1, _lane int, _now bigint) LANGUAGE plpgsql AS $$
DECLARE
    _until bigint := CASE WHEN _lane <= 9 OR _lane IN (19, 20) THEN _now + 60000000 ELSE 1::bigint << 62 END;
    _first record;
BEGIN
    SELECT turn, id INTO _first FROM patterns.job_first1(h, _lane, _until, 1);
    h.turns[_lane] := coalesce(_first.turn, _until);
    h.ids[_lane] := coalesce(_first.id, 0);
END $$;

-- Locks a kind, and applies the notes of the transactions that have committed since the last call, however long they were open.
CREATE FUNCTION patterns.job_open1(_kind text, OUT stored patterns.job_heads1, OUT h patterns.job_heads1, OUT now bigint)
LANGUAGE plpgsql AS $$
DECLARE
    _max_notes CONSTANT int := 20000;
    _snapshot pg_snapshot;
    _from xid8;
    _count int := 0;
    _last xid8;
    r record;
BEGIN
    PERFORM pg_advisory_xact_lock('patterns.job_heads1'::regclass::oid::int, hashtext(_kind));
    -- The clock comes first. So a job that is due by it cannot have been pushed after a commit whose note this call misses.
    now := patterns.job_now1();
    _snapshot := (SELECT pg_current_snapshot());

    SELECT * INTO stored FROM patterns.job_heads1 WHERE kind = _kind ORDER BY version DESC LIMIT 1;
    IF NOT FOUND THEN
        stored := ROW(_kind, 0, false, false, 0, 0, 0, array_fill(0::bigint, '{28}'), array_fill(0::bigint, '{28}'), array_fill(0::bigint, '{9}'),
            '{}'::bigint[], NULL::xid8, NULL::xid8[], NULL::timestamptz);
    END IF;
    h := stored;
    _from := CASE WHEN h.server_start = pg_postmaster_start_time() THEN h.notes_from ELSE '0' END;

    FOR r IN WITH gone AS (
        DELETE FROM patterns.job_notes1 WHERE ctid = ANY (ARRAY(
            (SELECT ctid FROM patterns.job_notes1 WHERE kind = _kind AND xid >= _from ORDER BY xid LIMIT _max_notes)
            UNION ALL SELECT n.ctid FROM unnest(h.notes_open) x, LATERAL (
                SELECT ctid FROM patterns.job_notes1 WHERE kind = _kind AND xid = x AND pg_visible_in_snapshot(x, _snapshot) OFFSET 0) n))
        RETURNING lane, turn, id, xid
    ) SELECT lane, min(turn) AS turn, min(id) AS id, count(*), max(xid) AS last FROM gone GROUP BY lane LOOP
        h := patterns.job_lower1(h, r.lane, r.turn, r.id);
        _count := _count + r.count;
        _last := greatest(_last, r.last);
    END LOOP;

    IF _count > 0 THEN
        h.notes_from := pg_snapshot_xmax(_snapshot);
        h.notes_open := ARRAY(SELECT pg_snapshot_xip(_snapshot));
        h.server_start := pg_postmaster_start_time();
    END IF;
    -- Notes pile up while no worker runs. Until all are read, no floor can be trusted.
    IF _count >= _max_notes THEN
        h.notes_from := least(h.notes_from, greatest(_last, _from));
        h.turns := array_fill(0, '{28}');
        h.ids := h.turns;
    END IF;
END $$;

-- Stores the head if it has changed, and returns the version that `job_commit1` has to delete then.
CREATE FUNCTION patterns.job_close1(stored patterns.job_heads1, h patterns.job_heads1) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF h *= stored THEN
        RETURN NULL;
    END IF;
    h.version := stored.version + 1;
    INSERT INTO patterns.job_heads1 SELECT h.*;
    RETURN stored.version;
END $$;

-- Applies reports. The outcome 9 cancels a job that is not running. Returns the fields of `Reply` with these names.
CREATE FUNCTION patterns.job_settle1(INOUT h patterns.job_heads1, _now bigint, _lease bigint, _max_crashes int, _ids bigint[],
    _tokens bigint[], _outcomes int[], _delays bigint[], _errors bytea[], _outputs bytea[], OUT renewed bigint[], OUT died bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    _freed bigint[];
    r record;
BEGIN
    FOR r IN WITH reported AS MATERIALIZED (
        SELECT j.row_id, j.lane AS old_lane, u.outcome, u.delay, u.error, u.output,
            CASE WHEN outcome = 0 THEN 21 WHEN outcome = 1 THEN 24 WHEN j.is_cancelled OR outcome = 9 THEN 25
                WHEN outcome = 3 OR outcome = 8 AND j.purpose = 2 THEN 27
                WHEN outcome = 8 THEN CASE WHEN j.purpose = 0 AND j.crashes + 2 >= _max_crashes THEN 23 ELSE 22 END
                WHEN outcome IN (6, 7) THEN j.priority + CASE WHEN j.tenant <> '' OR j.failures > 0 THEN 9 ELSE 0 END
                ELSE 20 END AS lane,
            CASE WHEN outcome IN (4, 5, 6) THEN j.attempts - 1
                WHEN outcome = 7 AND NOT j.is_cancelled OR outcome = 8 AND j.purpose = 1 THEN greatest(j.attempts - 1, 1)
                ELSE j.attempts END AS attempts
        FROM unnest(_ids, _tokens, _outcomes, _delays, _errors, _outputs) u (id, token, outcome, delay, error, output), LATERAL (
            SELECT ctid AS row_id, kind, lane, token, purpose, priority, tenant, attempts, failures, crashes, is_cancelled
            FROM patterns.job_rows1 WHERE id = u.id OFFSET 0
        ) j
        WHERE j.kind = h.kind AND (outcome = 9 OR j.token = u.token AND (j.lane = 21 OR j.lane IN (22, 23) AND outcome <> 8))
    ), changed AS (
        UPDATE patterns.job_rows1 j SET lane = u.lane,
            turn = CASE WHEN u.lane <= 9 THEN least(j.due, _now) WHEN u.lane <= 18 THEN h.served[j.priority]
                WHEN u.lane = 20 THEN least(_now + u.delay, 9007199254740991) WHEN u.lane = 21 THEN _now + _lease ELSE _now END,
            attempts = u.attempts,
            failures = j.failures + (outcome IN (2, 3))::int,
            postponements = j.postponements + (outcome = 4)::int,
            misreads = j.misreads + (outcome = 5)::int,
            crashes = j.crashes + (outcome = 8 AND j.purpose <> 1)::int,
            started_at = CASE WHEN u.attempts = 0 AND j.postponements = 0 AND outcome <> 4 THEN 0 ELSE j.started_at END,
            purpose = CASE WHEN j.purpose = 1 AND outcome = 0 THEN 0 ELSE j.purpose END,
            is_cancelled = j.is_cancelled AND outcome = 0,
            error = CASE WHEN outcome = 1 THEN '' WHEN outcome = 8 AND j.purpose <> 1 THEN 'its worker stopped without an answer'
                WHEN u.error <> '' THEN u.error ELSE j.error END,
            output = CASE WHEN u.output <> '' THEN u.output ELSE j.output END,
            place = CASE WHEN u.old_lane <> 26 THEN j.place END,
            unique_place = CASE WHEN u.old_lane NOT IN (19, 26) THEN j.unique_place END,
            share = NULL
        FROM reported u WHERE j.ctid = u.row_id
        RETURNING j.id, j.lane, j.turn, j.is_cancelled, j.line, j.place, u.outcome
    )
    SELECT lane, min(turn) AS turn, min(id) AS id,
        array_agg(id) FILTER (WHERE outcome = 0 AND NOT is_cancelled) AS renewed,
        array_agg(id) FILTER (WHERE outcome = 8 AND lane = 27) AS died,
        array_remove(array_agg((SELECT n.id FROM patterns.job_rows1 n WHERE n.line = c.line AND n.place > c.place ORDER BY n.place LIMIT 1))
            FILTER (WHERE lane IN (24, 25, 27) AND place IS NOT NULL), NULL) AS freed
    FROM changed c GROUP BY lane LOOP
        h := patterns.job_lower1(h, r.lane, r.turn, r.id);
        renewed := renewed || r.renewed;
        died := died || r.died;
        _freed := _freed || r.freed;
    END LOOP;

    IF cardinality(_freed) > 0 THEN
        FOR r IN WITH changed AS (
            UPDATE patterns.job_rows1 SET lane = CASE WHEN tenant <> '' OR failures > 0 OR due > _now THEN 20 ELSE priority END,
                turn = greatest(due, _now)
            WHERE id = ANY (_freed) RETURNING lane
        ) SELECT lane FROM changed GROUP BY lane LOOP
            h := patterns.job_lower1(h, r.lane, _now, 0);
        END LOOP;
    END IF;
END $$;

-- Lets a batch of unique jobs replace their predecessors, which may be in the same batch.
CREATE FUNCTION patterns.job_replace1(INOUT h patterns.job_heads1, _now bigint) LANGUAGE plpgsql AS $$
DECLARE
    _batch CONSTANT int := 2000;
    r record;
BEGIN
    FOR r IN WITH batch AS MATERIALIZED (
        SELECT row_id, id, line, n, lead(id) OVER w AS successor, lag(id) OVER w IS NULL AS is_first
        FROM (SELECT *, row_number() OVER () AS n
            FROM patterns.job_first1(patterns.job_with_late_notes1(h, 28), 28, 1::bigint << 62, _batch)) f
        WINDOW w AS (PARTITION BY line ORDER BY n)
    ), changes AS MATERIALIZED (
        SELECT row_id, n, successor FROM batch
        UNION ALL SELECT earlier.row_id, 0, b.id FROM batch b, LATERAL (
            SELECT ctid AS row_id, lane FROM patterns.job_rows1 WHERE line = b.line AND unique_place IS NOT NULL AND b.is_first
            ORDER BY unique_place DESC LIMIT 1
        ) earlier WHERE earlier.lane IN (19, 26)
    ), changed AS (
        UPDATE patterns.job_rows1 j SET lane = CASE WHEN successor IS NULL THEN 19 ELSE 25 END,
            turn = CASE WHEN successor IS NULL THEN j.due ELSE _now END,
            unique_place = CASE WHEN successor IS NULL THEN h.last_place + n END,
            place = NULL,
            payload = CASE WHEN successor IS NULL THEN j.payload ELSE '' END,
            error = coalesce(convert_to('replaced by ' || successor, 'UTF8'), '')
        FROM changes c WHERE j.ctid = c.row_id RETURNING j.lane, j.turn, j.id
    ) SELECT lane, min(turn) AS turn, min(id) AS id FROM changed GROUP BY lane LOOP
        h := patterns.job_lower1(h, r.lane, r.turn, r.id);
    END LOOP;

    h.last_place := h.last_place + _batch;
    h := patterns.job_raise1(h, 28, _now);
END $$;

-- Admits a batch of the pending or the deferred jobs whose turn is `_until` or earlier.
CREATE FUNCTION patterns.job_admit1(INOUT h patterns.job_heads1, _lane int, _until bigint, _now bigint) LANGUAGE plpgsql AS $$
DECLARE
    _batch CONSTANT int := 1000;
    r record;
BEGIN
    FOR r IN WITH batch AS (
        SELECT *, row_number() OVER () AS n FROM patterns.job_first1(patterns.job_with_late_notes1(h, _lane), _lane, _until, _batch)
    ), lined AS (
        SELECT *, CASE WHEN line IS NULL OR place IS NOT NULL THEN false
            WHEN row_number() OVER (PARTITION BY line, place IS NULL ORDER BY n) > 1 THEN true
            ELSE coalesce((SELECT l.lane NOT IN (24, 25, 27) FROM patterns.job_rows1 l WHERE l.line = b.line AND l.place IS NOT NULL
                ORDER BY l.place DESC LIMIT 1), false) END AS is_blocked
        FROM batch b
    ), sorted AS (
        SELECT *, CASE WHEN NOT is_blocked AND due <= _now AND (tenant <> '' OR failures > 0)
            THEN hashtextextended(h.kind || ' ' || encode(tenant, 'hex'), 2 * priority + least(failures, 1)) END AS share
        FROM lined
    ), last_turns AS MATERIALIZED (
        SELECT share, coalesce((SELECT t.turn FROM patterns.job_rows1 t WHERE t.share = s.share AND t.turn > h.served[s.priority]
            ORDER BY t.turn DESC LIMIT 1), h.served[s.priority]) AS turn
        FROM sorted s WHERE share IS NOT NULL GROUP BY share, priority
    ), placed AS MATERIALIZED (
        -- The sort ends this before the update begins. Otherwise each lookup would pass the index entries that the update has added.
        SELECT row_id, n, share, lane, CASE WHEN share IS NULL THEN turn ELSE first_value(turn) OVER w + row_number() OVER w - 1 END AS turn
        FROM (
            SELECT row_id, n, share,
                CASE WHEN is_blocked THEN 26 WHEN due > _now THEN 20 WHEN share IS NULL THEN priority ELSE 9 + priority END AS lane,
                CASE WHEN is_blocked THEN _now WHEN due > _now THEN due ELSE turn END AS turn
            FROM sorted
            -- The last turn of a tenant goes in front of its jobs.
            UNION ALL SELECT NULL, 0, share, NULL, turn FROM last_turns
        ) u WINDOW w AS (PARTITION BY share ORDER BY n ROWS UNBOUNDED PRECEDING)
    ), changed AS (
        UPDATE patterns.job_rows1 j SET lane = p.lane, turn = p.turn, share = p.share,
            place = coalesce(j.place, CASE WHEN j.line IS NOT NULL THEN h.last_place + p.n END)
        FROM placed p WHERE j.ctid = p.row_id RETURNING j.lane, j.turn, j.id
    ) SELECT lane, min(turn) AS turn, min(id) AS id FROM changed GROUP BY lane LOOP
        h := patterns.job_lower1(h, r.lane, r.turn, r.id);
    END LOOP;

    h.last_place := h.last_place + _batch;
    h := patterns.job_raise1(h, _lane, _now);
END $$;

-- Returns the jobs to claim, in the order in which they should start. The floors of the lanes in `scanned` are left just behind them.
CREATE FUNCTION patterns.job_choose1(INOUT h patterns.job_heads1, _now bigint, _free int, _ahead int, _takes_last_chance boolean,
    OUT chosen tid[], OUT scanned int[]) LANGUAGE plpgsql AS $$
DECLARE
    _wanted int := _free + _ahead;
    _bytes bigint := 0;
    r record;
BEGIN
    chosen := '{}';
    scanned := '{}';

    FOR _lane IN REVERSE 23..22 LOOP
        CONTINUE WHEN h.turns[_lane] > _now OR _lane = 23 AND NOT _takes_last_chance;
        -- One more than fits shows whether a job is left that needs a free slot.
        chosen := chosen || ARRAY(SELECT row_id FROM patterns.job_first1(h, _lane, 1::bigint << 62,
            CASE WHEN _lane = 23 THEN 1 ELSE _free + 1 END));
        scanned := scanned || _lane;
    END LOOP;
    IF cardinality(chosen) > _free THEN
        chosen := chosen[:_free];
        RETURN;
    END IF;

    FOR _priority IN 1..9 LOOP
        EXIT WHEN cardinality(chosen) >= _wanted OR _bytes >= 8388608;
        CONTINUE WHEN h.turns[_priority] > _now AND h.turns[9 + _priority] > _now;

        SELECT array_agg(row_id) AS rows, sum(size) AS bytes, max(ARRAY[turn, id]) FILTER (WHERE NOT is_fair) AS last_plain,
            max(ARRAY[turn, id]) FILTER (WHERE is_fair) AS last_fair, max(2 * n + is_fair::int) % 2 = 1 AS ends_fair
        INTO r FROM (
            SELECT *, sum(size) OVER (ORDER BY n ROWS UNBOUNDED PRECEDING) - size AS bytes_before FROM (
                SELECT row_id, turn, id, size, false AS is_fair, 2 * row_number() OVER () + h.is_fair_next::int AS n
                FROM patterns.job_first1(h, _priority, _now, _wanted - cardinality(chosen))
                UNION ALL SELECT row_id, turn, id, size, true, 2 * row_number() OVER () + (NOT h.is_fair_next)::int
                FROM patterns.job_first1(h, 9 + _priority, 1::bigint << 62, _wanted - cardinality(chosen))
            ) both_lanes ORDER BY n LIMIT _wanted - cardinality(chosen)
        ) taken WHERE _bytes + bytes_before < 8388608;

        chosen := chosen || r.rows;
        _bytes := _bytes + coalesce(r.bytes, 0);
        h.is_fair_next := coalesce(NOT r.ends_fair, h.is_fair_next);
        IF h.turns[_priority] <= _now THEN
            scanned := scanned || _priority;
            h.turns[_priority] := coalesce(r.last_plain[1], h.turns[_priority]);
            h.ids[_priority] := coalesce(r.last_plain[2] + 1, h.ids[_priority]);
        END IF;
        IF h.turns[9 + _priority] <= _now THEN
            scanned := scanned || 9 + _priority;
            h.turns[9 + _priority] := coalesce(r.last_fair[1], h.turns[9 + _priority]);
            h.ids[9 + _priority] := coalesce(r.last_fair[2] + 1, h.ids[9 + _priority]);
            h.served[_priority] := greatest(h.served[_priority], r.last_fair[1]);
        END IF;
    END LOOP;
END $$;

-- Keeps the list of idle workers. One that is at work goes first, so the others stay asleep.
CREATE FUNCTION patterns.job_note_worker1(INOUT idle bigint[], _worker bigint, _is_idle boolean, _has_claimed boolean, _has_reported boolean)
LANGUAGE plpgsql AS $$
BEGIN
    -- If a mere poll finds jobs, the first worker may have died. Otherwise it lists itself again with its next call.
    IF _has_claimed AND NOT _has_reported THEN
        idle := idle[2:];
    END IF;
    IF _has_claimed OR _has_reported OR NOT _is_idle THEN
        idle := array_remove(idle, _worker);
    END IF;
    IF _is_idle AND _worker <> ALL (idle) THEN
        idle := (_worker || idle)[:256];
    END IF;
END $$;

CREATE TYPE patterns.job_reply1 AS (
    now bigint, next_due bigint, has_more boolean, needs_horizon boolean, renewed bigint[], died bigint[],
    ids bigint[], dues bigint[], attempts int[], failures int[], postponements int[], misreads int[], last_chances boolean[],
    keys bytea[], payloads bytea[], headers bytea[]
);

-- The arguments are the fields of `Exchange`, with those of its reports.
CREATE FUNCTION patterns.job_step1(_kind text, _worker bigint, _token bigint, _free int, _ahead int, _takes_last_chance boolean,
    _lease bigint, _max_crashes int, _keep bigint, _horizon bigint, _held bigint[], _ids bigint[], _tokens bigint[], _outcomes int[],
    _delays bigint[], _errors bytea[], _outputs bytea[], OUT reply patterns.job_reply1, OUT old_version bigint, OUT rings boolean)
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_sort = off AS $$
DECLARE
    o record := patterns.job_open1(_kind);
    h patterns.job_heads1 := o.h;
    _now bigint := o.now;
    _has_reports boolean := cardinality(_ids) > 0;
    _chosen tid[] := '{}';
    _scanned int[] := '{}';
    _claimed int;
    _lane int;
    _ready_at bigint;
    r record;
BEGIN
    reply.now := _now;
    IF _has_reports THEN
        r := patterns.job_settle1(h, _now, _lease, _max_crashes, _ids, _tokens, _outcomes, _delays, _errors, _outputs);
        h := r.h;
        reply.renewed := r.renewed;
        reply.died := r.died;
    END IF;
    -- A report without an id gives back the jobs of a reply that was lost.
    IF 0 = ANY (_ids) THEN
        SELECT array_agg(id) AS ids, array_agg(token) AS tokens, array_agg(6) AS outcomes INTO r
        FROM patterns.job_first1(h, 21, 1::bigint << 62, NULL)
        WHERE token = ANY (ARRAY(SELECT u.token FROM unnest(_ids, _tokens) u (id, token) WHERE u.id = 0));
        r := patterns.job_settle1(h, _now, _lease, _max_crashes, r.ids, r.tokens, r.outcomes, NULL, NULL, NULL);
        h := r.h;
    END IF;
    IF h.turns[21] <= _now THEN
        SELECT array_agg(id) AS ids, array_agg(token) AS tokens, array_agg(8) AS outcomes INTO r
        FROM patterns.job_first1(h, 21, _now, 1000) WHERE token <> ALL (_held);
        r := patterns.job_settle1(h, _now, _lease, _max_crashes, r.ids, r.tokens, r.outcomes, NULL, NULL, NULL);
        h := patterns.job_raise1(r.h, 21, _now);
        reply.died := reply.died || r.died;
    END IF;

    IF h.turns[28] < 1::bigint << 62 THEN
        h := patterns.job_replace1(h, _now);
    END IF;
    -- A job must not be admitted if it was due only after a push that will replace it.
    IF h.turns[19] <= least(_now, _horizon, h.turns[28] - 1) THEN
        h := patterns.job_admit1(h, 19, least(_now, _horizon, h.turns[28] - 1), _now);
    END IF;
    IF h.turns[20] <= _now THEN
        h := patterns.job_admit1(h, 20, _now, _now);
    END IF;

    IF NOT h.is_paused AND _free + _ahead > 0 THEN
        r := patterns.job_choose1(h, _now, _free, _ahead, _takes_last_chance);
        h := r.h;
        _chosen := r.chosen;
        _scanned := r.scanned;
    END IF;
    _claimed := cardinality(_chosen);
    IF _claimed > 0 THEN
        WITH claimed AS (
            UPDATE patterns.job_rows1 j SET lane = 21, turn = _now + _lease, token = _token, started_at = _now, attempts = j.attempts + 1,
                purpose = CASE WHEN j.lane = 23 THEN 2 WHEN c.n <= _free THEN 0 ELSE 1 END, share = NULL
            FROM unnest(_chosen) WITH ORDINALITY c (row_id, n) WHERE j.ctid = c.row_id
            RETURNING j.id, CASE WHEN j.is_timed THEN j.due ELSE 0 END AS due, j.attempts, j.failures, j.postponements, j.misreads, j.purpose,
                j.key, j.payload, j.headers
        )
        SELECT array_agg(id), array_agg(due), array_agg(attempts), array_agg(failures), array_agg(postponements), array_agg(misreads),
            array_agg(purpose = 2), array_agg(key), array_agg(payload), array_agg(headers)
        INTO reply.ids, reply.dues, reply.attempts, reply.failures, reply.postponements, reply.misreads, reply.last_chances, reply.keys,
            reply.payloads, reply.headers
        FROM claimed;
        h := patterns.job_lower1(h, 21, _now + _lease, 0);
    END IF;
    FOREACH _lane IN ARRAY _scanned LOOP
        h := patterns.job_raise1(h, _lane, _now);
    END LOOP;
    IF _has_reports OR _claimed > 0 THEN
        h.active_at := _now;
    END IF;

    -- Finished jobs get ten seconds more, so that they are deleted in batches.
    FOR _finished IN 24..25 LOOP
        CONTINUE WHEN h.turns[_finished] > _now - _keep - 10000000;
        DELETE FROM patterns.job_rows1 WHERE ctid = ANY (ARRAY(SELECT row_id FROM patterns.job_first1(h, _finished, _now - _keep, 2000)));
        h := patterns.job_raise1(h, _finished, _now);
    END LOOP;

    _ready_at := CASE WHEN h.is_paused THEN 1::bigint << 62 ELSE (SELECT min(turn) FROM unnest(h.turns[1:18] || h.turns[22]) turn) END;
    reply.needs_horizon := h.turns[19] <= _now AND h.turns[19] > _horizon;
    reply.has_more := h.turns[19] <= least(_now, _horizon) OR least(h.turns[20], h.turns[21], h.turns[28]) <= _now
        OR least(h.turns[24], h.turns[25]) <= _now - _keep - 10000000;
    reply.next_due := least(_ready_at, h.turns[20], h.turns[21], CASE WHEN h.turns[19] > _now THEN h.turns[19] END,
        CASE WHEN NOT h.is_paused AND _takes_last_chance AND NOT coalesce(reply.last_chances[1], false) THEN h.turns[23] END);
    IF NOT h.is_paused THEN
        _ready_at := least(_ready_at, h.turns[23]);
    END IF;

    h.idle := patterns.job_note_worker1(h.idle, _worker, _claimed < _free, _claimed > 0, _has_reports);
    IF h.idle[1] <> _worker THEN
        -- The first idle worker takes what is left, and watches the time. If this one is busy, that one may not know the time yet.
        rings := _claimed >= _free AND least(_ready_at, reply.next_due) < _now + 2000000;
        IF _claimed < _free AND _ready_at > _now THEN
            reply.next_due := 1::bigint << 62;
        END IF;
    END IF;
    old_version := patterns.job_close1(o.stored, h);
END $$;

-- Runs a `Command`, or with `sort` only applies the notes. `has_changed` is NULL if unique jobs are left that have to be sorted first.
CREATE FUNCTION patterns.job_operate1(_kind text, _command text, _id bigint, _key bytea, OUT has_changed boolean, OUT old_version bigint)
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_sort = off AS $$
DECLARE
    o record := patterns.job_open1(_kind);
    h patterns.job_heads1 := o.h;
    _now bigint := o.now;
    _line bytea := patterns.job_line1(_kind, _key);
    _cancelled bigint[];
    j patterns.job_rows1;
    r record;
BEGIN
    IF h.turns[28] < 1::bigint << 62 THEN
        h := patterns.job_replace1(h, _now);
    END IF;
    IF h.turns[28] <= _now THEN
        old_version := patterns.job_close1(o.stored, h);
        RETURN;
    END IF;

    has_changed := false;
    SELECT * INTO j FROM patterns.job_rows1 WHERE id = _id AND (kind = _kind) IS TRUE;

    IF _command = 'cancel' AND j.lane = 21 AND NOT j.is_cancelled THEN
        UPDATE patterns.job_rows1 SET is_cancelled = true WHERE id = _id;
        has_changed := true;
    ELSIF _command = 'cancel' AND j.lane NOT IN (21, 24, 25, 27) THEN
        _cancelled := ARRAY[_id];
    ELSIF _command = 'cancel_key' THEN
        has_changed := patterns.job_delete_timers1(_kind, ARRAY[_key]);
        -- A key has at most two unique jobs that have not started: the latest, and one at the front of its line.
        _cancelled := ARRAY(SELECT id FROM (
            SELECT * FROM patterns.job_rows1 WHERE line = _line AND unique_place IS NOT NULL ORDER BY unique_place DESC LIMIT 2
        ) c WHERE attempts = 0 AND postponements = 0 AND lane NOT IN (24, 25, 27));
    ELSIF _command = 'retry' AND j.lane = 20 AND j.turn > _now THEN
        UPDATE patterns.job_rows1 SET turn = _now, due = least(due, _now) WHERE id = _id;
        h := patterns.job_lower1(h, 20, _now, _id);
        has_changed := true;
    ELSIF _command = 'retry' AND j.lane IN (25, 27) AND j.payload <> '' THEN
        UPDATE patterns.job_rows1 SET turn = greatest(due, _now), attempts = 0, failures = 0, crashes = 0, postponements = 0, misreads = 0,
            started_at = 0, error = '', output = '', place = NULL, unique_place = NULL,
            lane = CASE WHEN key <> '' THEN 19 WHEN tenant = '' THEN priority WHEN due <= _now THEN 20 ELSE 19 END
        WHERE id = _id RETURNING lane, turn INTO r;
        h := patterns.job_lower1(h, r.lane, r.turn, _id);
        has_changed := true;
    ELSIF _command = 'discard' AND j.lane IN (24, 25, 27) THEN
        DELETE FROM patterns.job_rows1 WHERE id = _id;
        has_changed := true;
    ELSIF _command = 'sort' THEN
        -- Only a summary scans these lanes.
        h := patterns.job_raise1(patterns.job_raise1(h, 26, _now), 27, _now);
    ELSIF _command = 'pause' AND NOT h.is_paused OR _command = 'resume' AND h.is_paused THEN
        h.is_paused := NOT h.is_paused;
        h.resumed_at := CASE WHEN h.is_paused THEN h.resumed_at ELSE _now END;
        has_changed := true;
    END IF;

    -- One at a time, because the end of a job changes the next one of its line.
    FOREACH _id IN ARRAY coalesce(_cancelled, '{}') LOOP
        r := patterns.job_settle1(h, _now, 0, 0, ARRAY[_id], NULL, '{9}', NULL, NULL, NULL);
        h := r.h;
        has_changed := true;
    END LOOP;

    IF has_changed THEN
        h.version := NULL;
    END IF;
    old_version := patterns.job_close1(o.stored, h);
END $$;

CREATE FUNCTION patterns.job_drop_head1(_kind text, _version bigint) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM patterns.job_heads1 WHERE kind = _kind AND version = _version;
END $$;

-- The procedures commit by themselves, so that the lock of a kind never waits for the disk, or for a client that does not read its reply.

CREATE PROCEDURE patterns.job_begin1() LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
END $$;

-- The first commit frees the lock at once. The second waits for the disk, together with those of other callers, and does so even with
-- `synchronous_commit = off` if `_must_sync`. The third wakes a worker.
CREATE PROCEDURE patterns.job_commit1(_kind text, _old_version bigint, _must_sync boolean, _rings boolean) LANGUAGE plpgsql AS $$
BEGIN
    IF _old_version IS NOT NULL THEN
        SET LOCAL synchronous_commit = off;
        COMMIT AND CHAIN;

        IF _must_sync AND current_setting('synchronous_commit') = 'off' THEN
            SET LOCAL synchronous_commit = local;
        END IF;
        PERFORM patterns.job_drop_head1(_kind, _old_version);
        -- The first step of a kind has no head to delete, and a commit waits only if it has written something.
        IF _old_version = 0 THEN
            UPDATE patterns.job_heads1 SET version = version WHERE kind = _kind AND version = 1;
        END IF;
    END IF;

    COMMIT AND CHAIN;
    IF _rings THEN
        PERFORM patterns.job_ring1(_kind);
    END IF;
END $$;

-- The one call of a worker.
CREATE PROCEDURE patterns.job_exchange1(_kind text, _must_sync boolean, _worker bigint, _token bigint, _free int, _ahead int,
    _takes_last_chance boolean, _lease bigint, _max_crashes int, _keep bigint, _horizon bigint, _held bigint[], _ids bigint[],
    _tokens bigint[], _outcomes int[], _delays bigint[], _errors bytea[], _outputs bytea[],
    OUT now bigint, OUT next_due bigint, OUT has_more boolean, OUT needs_horizon boolean, OUT renewed bigint[], OUT died bigint[],
    OUT ids bigint[], OUT dues bigint[], OUT attempts int[], OUT failures int[], OUT postponements int[], OUT misreads int[],
    OUT last_chances boolean[], OUT keys bytea[], OUT payloads bytea[], OUT headers bytea[]) LANGUAGE plpgsql AS $$
DECLARE
    r record;
BEGIN
    CALL patterns.job_begin1();
    r := patterns.job_step1(_kind, _worker, _token, _free, _ahead, _takes_last_chance, _lease, _max_crashes, _keep, _horizon, _held, _ids,
        _tokens, _outcomes, _delays, _errors, _outputs);
    SELECT (r.reply).* INTO now, next_due, has_more, needs_horizon, renewed, died, ids, dues, attempts, failures, postponements, misreads,
        last_chances, keys, payloads, headers;
    CALL patterns.job_commit1(_kind, r.old_version, _must_sync, r.rings);
END $$;

CREATE PROCEDURE patterns.job_command1(_kind text, _must_sync boolean, _command text, _id bigint, _key bytea, OUT has_changed boolean)
LANGUAGE plpgsql AS $$
DECLARE
    r record;
BEGIN
    CALL patterns.job_begin1();
    r := patterns.job_operate1(_kind, _command, _id, _key);
    has_changed := r.has_changed;
    CALL patterns.job_commit1(_kind, r.old_version, _must_sync, has_changed AND _command IN ('cancel', 'retry', 'resume'));
END $$;

-- Applies offers, whose jobs have the arrays of `job_push1`. Returns the time, and both times of each offer's schedule.
CREATE FUNCTION patterns.job_offer1(_kind text, _origins int[], _priorities int[], _times bigint[], _delays bigint[], _attempts int[],
    _failures int[], _keys bytea[], _tenants bytea[], _payloads bytea[], _headers bytea[], _errors bytea[], _actions int[],
    _run_times bigint[], _next_times bigint[], OUT now bigint, OUT lasts bigint[], OUT nexts bigint[])
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off AS $$
DECLARE
    _day CONSTANT bigint := 86400000000;
    s patterns.job_schedules1;
    j record;
BEGIN
    now := patterns.job_now1();
    lasts := '{}';
    nexts := '{}';
    IF cardinality(_actions) > 0 THEN
        PERFORM pg_advisory_xact_lock('patterns.job_schedules1'::regclass::oid::int, hashtext(_kind));
    END IF;
    IF _actions[1] = 0 THEN
        DELETE FROM patterns.job_schedules1 WHERE kind = _kind AND greatest(last_time, next_time) < now - 400 * _day;
    END IF;

    FOR j IN SELECT * FROM unnest(_actions, _run_times, _next_times, _origins, _priorities, _times, _delays, _attempts, _failures, _keys,
        _tenants, _payloads, _headers, _errors)
        u (action, run_time, next_time, origin, priority, time, delay, attempts, failures, key, tenant, payload, headers, error)
    LOOP
        SELECT * INTO s FROM patterns.job_schedules1 WHERE kind = _kind AND key = j.key;
        s.last_time := CASE WHEN s.last_time <= now + _day THEN s.last_time ELSE 0 END;
        s.next_time := CASE j.action WHEN 0 THEN least(s.next_time, j.next_time) WHEN 1 THEN j.next_time
            ELSE greatest(s.next_time, j.next_time) END;

        IF j.action IN (1, 3) AND j.run_time > s.last_time THEN
            s.last_time := j.run_time;
            IF j.action = 3 OR NOT EXISTS (
                SELECT FROM patterns.job_rows1 WHERE id = s.run AND attempts = 0 AND postponements = 0 AND lane NOT IN (24, 25, 27)
            ) THEN
                s.run := (patterns.job_push1(_kind, ARRAY[j.origin], ARRAY[j.priority], ARRAY[j.time], ARRAY[j.delay], ARRAY[j.attempts],
                    ARRAY[j.failures], ARRAY[j.key], ARRAY[j.tenant], ARRAY[j.payload], ARRAY[j.headers], ARRAY[j.error]))[1];
            END IF;
        END IF;

        INSERT INTO patterns.job_schedules1 VALUES (_kind, j.key, s.last_time, s.next_time, coalesce(s.run, 0))
        ON CONFLICT (kind, key) DO UPDATE SET last_time = excluded.last_time, next_time = excluded.next_time, run = excluded.run;
        lasts := lasts || s.last_time;
        nexts := nexts || s.next_time;
    END LOOP;
END $$;

-- Returns a row for each lane, with the fields of `Summary`. The first job of an empty lane has the current time. Call `job_command1`
-- with `sort` first, or new jobs are missed.
CREATE FUNCTION patterns.job_summary1(_kind text, _now bigint, _limit bigint)
RETURNS TABLE (now bigint, is_paused boolean, active_at bigint, lane int, passed bigint, future bigint, first_turn bigint, first_due bigint,
    resumed_at bigint) LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
BEGIN
    RETURN QUERY SELECT _now, coalesce(h.is_paused, false), coalesce(h.active_at, 0), l.lane,
        (SELECT count(*) FROM (SELECT FROM patterns.job_rows1 j WHERE j.kind = _kind AND j.lane = l.lane AND j.turn BETWEEN f.turn AND _now
            ORDER BY j.turn LIMIT _limit) c),
        (SELECT count(*) FROM (SELECT FROM patterns.job_rows1 j WHERE j.kind = _kind AND j.lane = l.lane AND j.turn >= greatest(f.turn, _now + 1)
            ORDER BY j.turn LIMIT _limit) c),
        coalesce(job.turn, _now), coalesce(job.due, _now), coalesce(h.resumed_at, 0)
    FROM generate_series(1, 27) l (lane)
        LEFT JOIN (SELECT * FROM patterns.job_heads1 x WHERE x.kind = _kind ORDER BY x.version DESC LIMIT 1) h ON true,
        LATERAL (SELECT coalesce(h.turns[l.lane], 0)) f (turn)
        LEFT JOIN LATERAL (SELECT j.turn, greatest(j.pushed_at, j.due) AS due FROM patterns.job_rows1 j
            WHERE j.kind = _kind AND j.lane = l.lane AND j.turn >= f.turn ORDER BY j.turn, j.id LIMIT 1) job ON true
    WHERE l.lane NOT IN (24, 25);
END $$;

-- Looks at the stream in which 0.2 keeps a kind. `members` are those of its group. `has_records` can be true although all are handled.
CREATE FUNCTION patterns.job_probe1(_kind text, OUT now bigint, OUT members bytea, OUT has_records boolean, OUT has_timers boolean)
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    _stream int;
BEGIN
    now := patterns.job_now1();
    SELECT stream INTO _stream FROM patterns.streams1 WHERE name = _kind;

    -- The timers come first, because a process of 0.2 may be moving one to the stream.
    has_timers := false;
    IF to_regclass('patterns.stream_timers1') IS NOT NULL THEN
        has_timers := EXISTS (SELECT FROM patterns.job_timers1(_stream, now, 1));
    END IF;

    SELECT (SELECT g.members FROM patterns.stream_groups1 g WHERE g.stream = _stream AND g.name = 'workers'),
        EXISTS (SELECT FROM patterns.stream_pending2 WHERE stream = _stream) OR EXISTS (
            SELECT FROM patterns.stream_partitions1 p, LATERAL (
                SELECT position FROM patterns.stream_records1 WHERE stream = _stream AND partition = p.partition ORDER BY position DESC LIMIT 1
            ) r
            WHERE p.stream = _stream AND r.position + 1 <> coalesce((SELECT low FROM patterns.stream_progress1
                WHERE stream = _stream AND name = 'workers' AND partition = p.partition), 0))
    INTO members, has_records;
END $$;

-- The first timers of 0.2 that can be imported. That of a schedule stays until it is ten seconds late, because a process of 0.2 may still
-- be repeating its job.
CREATE FUNCTION patterns.job_timers1(_stream int, _now bigint, _limit int) RETURNS TABLE (row_id tid, size int) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT t.ctid, octet_length(t.payload) FROM patterns.stream_timers1 t
    WHERE t.stream = _stream AND (substr(t.id, 1, 1) <> 's' OR t.due < _now - 10000000) ORDER BY t.due, t.id LIMIT _limit;
END $$;

-- Turns a batch of timers into jobs, and deletes those of schedules. `Legacy::import_timers` describes the cutoff and the result.
CREATE FUNCTION patterns.job_import_timers1(_kind text, _cutoff bigint) RETURNS bigint
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    _stream int := (SELECT stream FROM patterns.streams1 WHERE name = _kind);
    _soon bigint;
    r record;
BEGIN
    -- While a process of 0.2 moves timers, they are in neither table for us, and later ones could overtake them.
    PERFORM pg_advisory_xact_lock('patterns.stream_timers1'::regclass::oid::int, _stream);
    -- A unique push skips a timer that is locked here. The lock of the kind makes sure that it then replaces the imported job.
    PERFORM pg_advisory_xact_lock('patterns.job_heads1'::regclass::oid::int, hashtext(_kind));
    _soon := patterns.job_now1() + 100000;

    WITH gone AS (
        DELETE FROM patterns.stream_timers1 WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM patterns.stream_timers1 WHERE ctid = ANY (ARRAY(
                SELECT row_id FROM (
                    SELECT row_id, sum(size) OVER (ROWS UNBOUNDED PRECEDING) - size AS bytes_before
                    FROM patterns.job_timers1(_stream, patterns.job_now1(), 1000)
                ) t WHERE bytes_before < 4194304))
            AND (due <= _cutoff OR due > _soon) FOR UPDATE SKIP LOCKED))
        RETURNING id, due, key, payload, substr(id, 1, 1) <> 's' AS is_job
    )
    SELECT max(due) AS last_due, array_agg(CASE WHEN substr(id, 1, 1) = 'u' THEN 6 ELSE 5 END) FILTER (WHERE is_job) AS origins,
        array_agg(5) FILTER (WHERE is_job) AS priorities, array_agg(due) FILTER (WHERE is_job) AS times,
        array_agg(key) FILTER (WHERE is_job) AS keys, array_agg(payload) FILTER (WHERE is_job) AS payloads
    INTO r FROM (SELECT * FROM gone ORDER BY due, id) g;

    PERFORM patterns.job_push1(_kind, r.origins, r.priorities, r.times, NULL, NULL, NULL, r.keys, NULL, r.payloads, NULL, NULL);
    RETURN coalesce(r.last_due, (
        SELECT due FROM patterns.stream_timers1 WHERE stream = _stream AND due > _cutoff AND due <= _soon ORDER BY due LIMIT 1));
END $$;
