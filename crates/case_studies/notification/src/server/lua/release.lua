-- Releases the lease of a queue, so that another process can take over at once.
-- KEYS: the lease. ARGV: the holder. Returns 0 if another process holds the lease.
if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then
    return 0
end
return redis.call('HDEL', KEYS[1], 'holder', 'until', 'at')
