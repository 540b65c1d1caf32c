-- `key` scatters the codes. Processes take numbers for codes in lots, of which `next` is the first free one.
CREATE TABLE patterns.short_stores1 (
    store int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text COLLATE "C" NOT NULL UNIQUE,
    key bytea NOT NULL,
    next bigint NOT NULL DEFAULT 0
);
-- `code` may be an alias. `place` is the order of creation. Times are seconds since 1970.
CREATE TABLE patterns.short_links1 (
    store int NOT NULL,
    code text COLLATE "C" NOT NULL,
    place bigint GENERATED ALWAYS AS IDENTITY,
    owner text COLLATE "C" NOT NULL,
    url text NOT NULL,
    url_hash bytea NOT NULL,
    created bigint NOT NULL,
    expires bigint,
    is_alias boolean NOT NULL,
    is_shared boolean NOT NULL,
    is_removed boolean NOT NULL DEFAULT false,
    title text NOT NULL DEFAULT '',
    passes_query boolean NOT NULL DEFAULT false,
    PRIMARY KEY (store, code)
);
CREATE UNIQUE INDEX short_links1_shared ON patterns.short_links1 (store, owner, url_hash) WHERE is_shared;
CREATE INDEX short_links1_owner ON patterns.short_links1 (store, owner, place) WHERE NOT is_removed;
CREATE TABLE patterns.short_requests1 (
    store int NOT NULL,
    owner text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    digest bigint NOT NULL,
    code text,
    outcome int NOT NULL DEFAULT 0,
    at bigint NOT NULL,
    PRIMARY KEY (store, owner, key)
);
CREATE INDEX short_requests1_at ON patterns.short_requests1 (store, at);
CREATE TABLE patterns.short_clicks1 (
    store int NOT NULL,
    code text COLLATE "C" NOT NULL,
    hour bigint NOT NULL,
    referrer text COLLATE "C" NOT NULL,
    clicks bigint NOT NULL,
    PRIMARY KEY (store, code, hour, referrer)
) WITH (fillfactor = 70);
-- The totals of all clicks. Apart from the stores, so that no link waits for clicks.
CREATE TABLE patterns.short_totals1 (
    store int PRIMARY KEY,
    offered bigint NOT NULL DEFAULT 0,
    counted bigint NOT NULL DEFAULT 0,
    dropped bigint NOT NULL DEFAULT 0
);
-- The latest batches of each writer that were added.
CREATE TABLE patterns.short_batches1 (
    store int NOT NULL,
    writer bigint NOT NULL,
    number bigint NOT NULL,
    is_last boolean NOT NULL,
    PRIMARY KEY (store, writer, number)
);

-- Creates a link. `outcome` is 0 for a new one, 1 for one that the owner had, 2 for an alias that is taken, 3 for a request whose key was used for
-- another one, and 4 for a code that is an alias: call again with the next code.
CREATE FUNCTION patterns.short_create1(_store int, _code text, _is_alias boolean, _owner text, _url text, _expires bigint, _is_shared boolean,
    _now bigint, _request text, _digest bigint, _kept bigint, OUT outcome int, OUT code text) LANGUAGE plpgsql AS $$
DECLARE
    _hash bytea := sha256(convert_to(_url, 'UTF8'));
    _other bigint;
BEGIN
    IF _request IS NOT NULL THEN
        DELETE FROM patterns.short_requests1 r
        WHERE r.store = _store AND r.owner = _owner AND r.key = _request AND r.at <= _now - _kept;
        -- And some others, so that the table does not grow.
        DELETE FROM patterns.short_requests1 WHERE ctid = ANY (ARRAY(SELECT r.ctid FROM patterns.short_requests1 r
            WHERE r.store = _store AND r.at <= _now - _kept ORDER BY r.at LIMIT 10 FOR UPDATE SKIP LOCKED));
        -- Waits for a call with the same key.
        INSERT INTO patterns.short_requests1 (store, owner, key, digest, at) VALUES (_store, _owner, _request, _digest, _now)
        ON CONFLICT DO NOTHING;
        IF NOT FOUND THEN
            SELECT r.digest, r.outcome, r.code INTO _other, outcome, code FROM patterns.short_requests1 r
            WHERE r.store = _store AND r.owner = _owner AND r.key = _request;
            IF _other <> _digest THEN
                outcome := 3;
            END IF;
            RETURN;
        END IF;
    END IF;
    outcome := 0;
    code := _code;
    INSERT INTO patterns.short_links1 (store, code, owner, url, url_hash, created, expires, is_alias, is_shared)
    VALUES (_store, _code, _owner, _url, _hash, _now, _expires, _is_alias, _is_shared) ON CONFLICT DO NOTHING;
    IF NOT FOUND AND _is_alias THEN
        outcome := CASE WHEN EXISTS (SELECT FROM patterns.short_links1 l WHERE l.store = _store AND l.code = _code AND l.is_alias
            AND l.owner = _owner AND l.url = _url AND l.expires IS NULL AND NOT l.is_removed) AND _expires IS NULL THEN 1 ELSE 2 END;
    ELSIF NOT FOUND THEN
        SELECT 1, l.code INTO outcome, code FROM patterns.short_links1 l
        WHERE l.store = _store AND l.owner = _owner AND l.url_hash = _hash AND l.is_shared AND _is_shared;
        outcome := coalesce(outcome, 4);
    END IF;
    IF _request IS NOT NULL AND outcome < 2 THEN
        UPDATE patterns.short_requests1 r SET outcome = short_create1.outcome, code = short_create1.code
        WHERE r.store = _store AND r.owner = _owner AND r.key = _request;
    ELSIF _request IS NOT NULL THEN
        DELETE FROM patterns.short_requests1 r WHERE r.store = _store AND r.owner = _owner AND r.key = _request;
    END IF;
END $$;

-- Adds a batch of clicks, unless it was added before. A code has at most `_most` referrers an hour; further ones count as `_rest`, except for those
-- that are not `_limited`.
CREATE FUNCTION patterns.short_add1(_store int, _writer bigint, _number bigint, _is_last boolean, _remembered bigint, _sums bigint[],
    _codes text[], _hours bigint[], _referrers text[], _limited boolean[], _clicks bigint[], _rest text, _most int)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _referrer text;
BEGIN
    -- One batch at a time.
    INSERT INTO patterns.short_totals1 (store) VALUES (_store) ON CONFLICT DO NOTHING;
    PERFORM FROM patterns.short_totals1 WHERE store = _store FOR UPDATE;
    -- A repeated batch that is too old to be remembered was added before.
    IF EXISTS (SELECT FROM patterns.short_batches1 WHERE store = _store AND writer = _writer
        AND (number > _number AND is_last OR number > _number + _remembered)) THEN
        RETURN;
    END IF;
    INSERT INTO patterns.short_batches1 VALUES (_store, _writer, _number, _is_last) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    DELETE FROM patterns.short_batches1 WHERE store = _store AND writer = _writer
        AND number < _number - CASE WHEN _is_last THEN 0 ELSE _remembered END;
    FOR i IN 1 .. cardinality(_codes) LOOP
        _referrer := _referrers[i];
        IF _limited[i] AND NOT EXISTS (SELECT FROM patterns.short_clicks1 WHERE store = _store AND code = _codes[i] AND hour = _hours[i]
            AND referrer = _referrer)
            AND (SELECT count(*) FROM patterns.short_clicks1 WHERE store = _store AND code = _codes[i] AND hour = _hours[i]) >= _most THEN
            _referrer := _rest;
        END IF;
        INSERT INTO patterns.short_clicks1 AS c VALUES (_store, _codes[i], _hours[i], _referrer, _clicks[i])
        ON CONFLICT (store, code, hour, referrer) DO UPDATE SET clicks = c.clicks + EXCLUDED.clicks;
    END LOOP;
    UPDATE patterns.short_totals1 SET offered = offered + _sums[1], counted = counted + _sums[2], dropped = dropped + _sums[3]
    WHERE store = _store;
END $$;
