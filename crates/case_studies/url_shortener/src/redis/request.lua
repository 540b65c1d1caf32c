-- What a request was answered. ARGV: the time in seconds, for how long an answer counts, and one to be kept where there is none: digest,
-- code, and 1 if that was new. The reply is empty, or the three of before.
local found = redis.call('HMGET', KEYS[1], 'at', 'digest', 'code', 'new')
if found[1] and tonumber(ARGV[1]) - tonumber(found[1]) < tonumber(ARGV[2]) then
    return {found[2], found[3], found[4]}
end
if ARGV[3] then
    redis.call('HSET', KEYS[1], 'at', ARGV[1], 'digest', ARGV[3], 'code', ARGV[4], 'new', ARGV[5])
    -- Longer, as that time may not be the server's.
    redis.call('EXPIRE', KEYS[1], 2 * ARGV[2])
end
return {}
