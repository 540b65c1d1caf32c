#!lua flags=allow-oom
-- Leases the next free interval of time to the caller. Mirrors `Timeline` in src/algorithm/pace.rs.
-- KEYS: the end of the last leased interval, and the time of that lease. ARGV: the length of the interval. Returns the time of the
-- server, and the start of the interval. Times are in microseconds.
-- It runs on a full server too, because only the consumers that it paces make room.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
-- If the clock was set back, the leased intervals move with it.
local set_back = math.max(0, tonumber(redis.call('GET', KEYS[2]) or 0) - now)
local start = math.max(now, tonumber(redis.call('GET', KEYS[1]) or 0) - set_back)
local next_start = start + tonumber(ARGV[1])
local keep = math.ceil((next_start - now) / 1000) + 60000
redis.call('SET', KEYS[1], string.format('%.0f', next_start), 'PX', keep)
redis.call('SET', KEYS[2], string.format('%.0f', now), 'PX', keep)
return {now, start}
