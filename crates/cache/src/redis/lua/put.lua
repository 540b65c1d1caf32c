-- Stores content unconditionally.
--
-- ARGV  2 the kind of content: 1 a value, 2 the row is absent  3 the duration of the load  4 the version of the content
--       5 the time until it becomes stale  6 the time until it expires  7 the fingerprint of the codec  8 the payload
--       Durations are in milliseconds. If the call is to be published like an invalidation: 9 the channel
--       10 the length of the prefix that the cache adds to its keys, in bytes
if ARGV[9] then
  call('PUBLISH', ARGV[9], write('>BI8', 1, 0) .. string.sub(key, ARGV[10] + 1))
end
local end_at = now + ARGV[6]
local head = write('>BBBxI4I8I8I8I8', 193, 1, ARGV[2] + 0, ARGV[3] + 0, ARGV[4] + 0, now + ARGV[5], end_at, 0)
store(head .. ZEROS .. ARGV[7] .. ARGV[8], end_at)
return 0
