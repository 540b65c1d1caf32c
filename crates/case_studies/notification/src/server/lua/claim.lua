#!lua flags=allow-oom
-- Acquires the lease of a queue, if it is free or has expired. The current holder renews it by the same call.
-- KEYS: the lease. ARGV: the caller, the duration of the lease in milliseconds.
-- Returns 1, or 0 if another process holds the lease. It runs on a full server too, since only the owner can make room.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local lease = redis.call('HMGET', KEYS[1], 'holder', 'until', 'at')
local lease_end, renewed_at = tonumber(lease[2]), tonumber(lease[3])
if lease[1] and lease[1] ~= ARGV[1] and lease_end > now then
    if renewed_at and renewed_at > now then
        -- The clock was set back, so the lease restarts. Earlier releases did not store when it was renewed.
        redis.call('HSET', KEYS[1], 'until', string.format('%.0f', now + lease_end - renewed_at), 'at', string.format('%.0f', now))
    end
    return 0
end
redis.call('HSET', KEYS[1], 'holder', ARGV[1], 'until', string.format('%.0f', now + ARGV[2]),
    'at', string.format('%.0f', now))
return 1
