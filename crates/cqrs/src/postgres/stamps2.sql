-- The functions that are not given a stamp, such as event_append1, write one of the same form as the library: a fixed upper half, which
-- records that the ids derived from the event include its stamp, and a random lower half.
ALTER TABLE patterns.events1 ALTER COLUMN stamp SET DEFAULT x'7fa5c3e100000000'::bigint + floor(random() * 4294967296)::bigint;
