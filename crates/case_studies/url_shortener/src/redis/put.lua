-- Makes a link where there is none. ARGV: owner, URL, when it was made, when it ends or '', its number, and the names and values
-- of further fields. The reply is empty, or the link that is there.
local found = redis.call('HGETALL', KEYS[1])
if #found > 0 then
    return found
end
redis.call('HSET', KEYS[1], 'o', ARGV[1], 'u', ARGV[2], 'c', ARGV[3], 'n', ARGV[5], unpack(ARGV, 6))
if ARGV[4] ~= '' then
    redis.call('HSET', KEYS[1], 'e', ARGV[4])
end
return {}
