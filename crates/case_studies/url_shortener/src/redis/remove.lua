-- Removes a link of an owner, and keeps its code taken. The reply is 1 if it was there.
local found = redis.call('HMGET', KEYS[1], 'o', 'r')
if found[1] ~= ARGV[1] or found[2] then
    return 0
end
redis.call('HDEL', KEYS[1], 't', 'q')
redis.call('HSET', KEYS[1], 'u', '', 'r', 1)
return 1
