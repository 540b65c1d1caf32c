-- Returns the stored response to a request, or stores one. ARGV: the time in seconds, for how long a response is valid, and optionally the response
-- to store: digest, code, and 1 if the link was new. The reply is empty, or these three values of the earlier response.
local found = redis.call('HMGET', KEYS[1], 'at', 'digest', 'code', 'new')
if found[1] and tonumber(ARGV[1]) - tonumber(found[1]) < tonumber(ARGV[2]) then
    return {found[2], found[3], found[4]}
end
if ARGV[3] then
    redis.call('HSET', KEYS[1], 'at', ARGV[1], 'digest', ARGV[3], 'code', ARGV[4], 'new', ARGV[5])
    -- Twice as long, since the clocks of the client and the server may differ.
    redis.call('EXPIRE', KEYS[1], 2 * ARGV[2])
end
return {}
