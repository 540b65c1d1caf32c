-- Deletes the timer with the id ARGV[1]. Returns 1 if there was one.
local count = redis.call('ZREM', KEYS[1], ARGV[1])
redis.call('HDEL', KEYS[2], ARGV[1])
return count
