-- Adds a part of a batch, once. KEYS: the batches of the writer, the totals, the writers, and for each row the days of its code and the
-- clicks of one of these. ARGV: writer, batch, part, 1 if it is the last part, 1 if it is the last batch, how many batches are remembered,
-- how many referrers an hour may have; offered, counted and dropped; and for each row its day, hour, referrer and clicks.
local writer, batch, part = ARGV[1], ARGV[2], tonumber(ARGV[3])
if tonumber(redis.call('HGET', KEYS[1], batch) or 0) ~= part then
    return 0
end
for _, newer in ipairs(redis.call('HKEYS', KEYS[1])) do
    -- A batch that is too old to be remembered was added before.
    if tonumber(newer) - tonumber(batch) > tonumber(ARGV[6]) then
        return 0
    end
end
local max_referrers = tonumber(ARGV[7])
for row = 0, (#KEYS - 3) / 2 - 1 do
    local days, clicks = KEYS[4 + 2 * row], KEYS[5 + 2 * row]
    local day, hour, referrer, count = ARGV[11 + 4 * row], ARGV[12 + 4 * row], ARGV[13 + 4 * row], ARGV[14 + 4 * row]
    -- The field of the hour alone counts its referrers.
    local field = hour .. ' ' .. referrer
    if redis.call('HEXISTS', clicks, field) == 0 then
        -- Bots and imported clicks are not limited.
        if referrer ~= '!' and referrer ~= '<' and tonumber(redis.call('HGET', clicks, hour) or 0) >= max_referrers then
            field = hour .. ' *'
        end
        if redis.call('HEXISTS', clicks, field) == 0 then
            redis.call('HINCRBY', clicks, hour, 1)
        end
        redis.call('ZADD', days, day, day)
    end
    redis.call('HINCRBY', clicks, field, count)
end
redis.call('HSET', KEYS[1], batch, part + 1)
if ARGV[4] == '1' then
    -- No part has this number.
    redis.call('HSET', KEYS[1], batch, -1)
    for _, old in ipairs(redis.call('HKEYS', KEYS[1])) do
        if tonumber(batch) - tonumber(old) > tonumber(ARGV[6]) then
            redis.call('HDEL', KEYS[1], old)
        end
    end
    for index, name in ipairs({'offered', 'counted', 'dropped'}) do
        redis.call('HINCRBY', KEYS[2], name, ARGV[7 + index])
    end
    redis.call(ARGV[5] == '1' and 'SREM' or 'SADD', KEYS[3], writer)
    -- No batch is sent again after a month.
    redis.call('EXPIRE', KEYS[1], 2592000)
end
return 0
