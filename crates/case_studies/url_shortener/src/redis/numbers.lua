-- Takes numbers for links. ARGV: how many, and a number that all of them must exceed. The reply is the last one.
if tonumber(redis.call('HGET', KEYS[1], 'next') or 0) < tonumber(ARGV[2]) then
    redis.call('HSET', KEYS[1], 'next', ARGV[2])
end
return redis.call('HINCRBY', KEYS[1], 'next', ARGV[1])
