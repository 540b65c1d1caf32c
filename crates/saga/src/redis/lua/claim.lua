#!lua flags=allow-oom
-- Assigns a saga to a new owner, and increments its epoch.
-- KEYS: the head, the records, the set of leases.
-- ARGV: the id, the epoch and the end of the lease that the caller has read, the new owner, the end of the new lease.
-- Returns the same as load.lua, or nil if the epoch or the lease has changed since, or the saga has ended.
-- It runs on a full server too, like append.lua.
local head = redis.call('HMGET', KEYS[1], 'epoch', 'until', 'phase')
if head[1] ~= ARGV[2] or head[2] ~= ARGV[3] or head[3] == '2' then
    return false
end
if head[3] == '0' then
    redis.call('ZADD', KEYS[3], ARGV[5], ARGV[1])
end
redis.call('HSET', KEYS[1], 'epoch', string.format('%.0f', head[1] + 1), 'owner', ARGV[4], 'until', ARGV[5])
return {
    redis.call('HMGET', KEYS[1], 'phase', 'epoch', 'length', 'owner', 'until', 'cancelled', 'changed'),
    redis.call('LRANGE', KEYS[2], 0, -1),
}
