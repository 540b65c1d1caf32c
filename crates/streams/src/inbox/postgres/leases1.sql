-- The duration of the claim, in milliseconds. Null for a claim from before this migration. The rows are not rewritten.
ALTER TABLE patterns.inbox_messages1 ADD COLUMN lease bigint;

-- As before, but a claim ends although the clock was set back. The function is replaced, so that earlier releases, too, store the lease of
-- a claim that they take over.
CREATE OR REPLACE FUNCTION patterns.inbox_claim1(_inbox text, _publisher bigint, _sequence bigint, _owner bigint, _millis bigint)
RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    -- If another transaction is handling the same message, this statement waits for its end. It locks the row in any case.
    INSERT INTO patterns.inbox_messages1 AS stored (inbox, publisher, sequence, owner, expires_at, lease)
    VALUES (_inbox, _publisher, _sequence, _owner, clock_timestamp() + _millis * interval '1 millisecond',
        CASE WHEN _owner IS NOT NULL THEN _millis END)
    ON CONFLICT (inbox, publisher, sequence) DO UPDATE
    SET owner = _owner, expires_at = clock_timestamp() + _millis * interval '1 millisecond', lease = excluded.lease
    WHERE stored.owner = _owner OR (stored.owner IS NOT NULL AND stored.expires_at < clock_timestamp());
    IF FOUND THEN
        RETURN 'acquired';
    END IF;
    IF (SELECT owner IS NULL FROM patterns.inbox_messages1 WHERE inbox = _inbox AND publisher = _publisher AND sequence = _sequence) THEN
        RETURN 'handled';
    END IF;

    -- If the clock was set back, the lease restarts.
    UPDATE patterns.inbox_messages1 SET expires_at = clock_timestamp() + lease * interval '1 millisecond'
    WHERE inbox = (SELECT _inbox) AND publisher = _publisher AND sequence = _sequence
        AND expires_at > clock_timestamp() + lease * interval '1 millisecond';
    RETURN 'busy';
END $$;
