-- Replaces the settings of a board. ARGV: those that the caller knows or '', and the new ones. The reply is 0 if others are there.
if (redis.call('HGET', KEYS[1], 'settings') or '') ~= ARGV[1] then
    return 0
end
redis.call('HSET', KEYS[1], 'settings', ARGV[2])
return 1
