-- Rows that are older than the trigger have version 1, so no write may get that.
SELECT nextval('patterns.row_versions1');

-- Without an identity, no row could be deleted from a table that is in a publication.
ALTER TABLE patterns.row_changes1 REPLICA IDENTITY FULL;
-- A transaction that writes many rows is read in pages.
CREATE INDEX row_changes1_order ON patterns.row_changes1 (source, change, version);
DROP INDEX patterns.row_changes1_change;

-- Notes the same as before, also if another column has no form as jsonb, as json with \u0000.
CREATE OR REPLACE FUNCTION patterns.row_changed1() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    _source oid := coalesce(pg_partition_root(TG_RELID), TG_RELID);
    _old text;
    _new text;
BEGIN
    BEGIN
        _old := CASE WHEN TG_OP <> 'INSERT' THEN to_jsonb(OLD) ->> TG_ARGV[0] END;
        _new := CASE WHEN TG_OP <> 'DELETE' THEN to_jsonb(NEW) ->> TG_ARGV[0] END;
    EXCEPTION WHEN data_exception THEN
        -- Reads only the key, but is planned for each row.
        EXECUTE format('SELECT to_jsonb(($1).%1$I) #>> ''{}'', to_jsonb(($2).%1$I) #>> ''{}''', TG_ARGV[0]) INTO _old, _new USING OLD, NEW;
    END;

    IF _old IS DISTINCT FROM _new AND _old IS NOT NULL THEN
        INSERT INTO patterns.row_changes1 (source, key, version) VALUES (_source, _old, nextval('patterns.row_versions1'));
    END IF;
    IF _new IS NOT NULL THEN
        INSERT INTO patterns.row_changes1 (source, key, version) VALUES (_source, _new, NEW.row_version);
    END IF;
    RETURN NULL;
END $$;

-- Notes all rows before TRUNCATE removes them. The argument of the trigger is the column of the key.
CREATE FUNCTION patterns.rows_truncated1() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format(
        'INSERT INTO patterns.row_changes1 (source, key, version)
         SELECT $1, to_jsonb(t.%1$I) #>> ''{}'', nextval($2) FROM %2$s t WHERE t.%1$I IS NOT NULL',
        TG_ARGV[0], TG_RELID::regclass
    ) USING coalesce(pg_partition_root(TG_RELID), TG_RELID)::oid, 'patterns.row_versions1'::regclass;
    RETURN NULL;
END $$;

-- Up to `_limit` changes of the transactions from `_starts[i]` to before `_ends[i]`, in order. Of the first transaction, only those above
-- the version `_after`. Statistics know nothing of a bulk write yet, and a plan with a sort would read all of it for each page.
CREATE FUNCTION patterns.row_changes_in1(_source oid, _starts bigint[], _ends bigint[], _after bigint, _limit bigint)
RETURNS TABLE (change bigint, version bigint, key text) LANGUAGE plpgsql STABLE SET enable_sort = off SET jit = off AS $$
DECLARE
    _start xid8;
    _end xid8;
    _count bigint;
BEGIN
    FOR _range IN 1..cardinality(_starts) LOOP
        _start := _starts[_range]::text;
        _end := _ends[_range]::text;
        RETURN QUERY SELECT c.change::text::bigint, c.version, c.key FROM patterns.row_changes1 c
            WHERE c.source = _source AND (c.change, c.version) > (_start, _after) AND c.change < _end
            ORDER BY c.change, c.version LIMIT _limit;

        GET DIAGNOSTICS _count = ROW_COUNT;
        _limit := _limit - _count;
        _after := -1;
        EXIT WHEN _limit = 0;
    END LOOP;
END $$;
