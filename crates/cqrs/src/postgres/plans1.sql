-- Both indexes of the events begin with the store. While the table is tiny, the planner takes the smaller one for any lookup, and sorts all
-- events of the store. A session would keep that plan while the table grows, also in a user's transactions. A step that is disabled but cannot
-- be avoided gets such a high cost that the server would compile it, so JIT is off too.
ALTER FUNCTION patterns.events_append1 SET enable_sort = off SET enable_seqscan = off SET jit = off;
ALTER FUNCTION patterns.events_append_with_metadata1 SET enable_sort = off SET enable_seqscan = off SET jit = off;
ALTER FUNCTION patterns.events_append_stamped1 SET enable_sort = off SET enable_seqscan = off SET jit = off;
