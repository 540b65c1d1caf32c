-- Returns the time, the number of timers, the number of those that are due, and the first ARGV[1] timers: each as its id, its due
-- time, its key and its payload.
local timers = {}
if ARGV[1] ~= '0' then
    local first = redis.call('ZRANGE', KEYS[1], 0, ARGV[1] - 1, 'WITHSCORES')
    for i = 1, #first, 2 do
        local key, payload = read_record(first[i])
        timers[#timers + 1] = {first[i], tonumber(first[i + 1]), key or '', payload or ''}
    end
end

local due_count = redis.call('ZCOUNT', KEYS[1], '-inf', string.format('%.0f', now))
return {now, redis.call('ZCOUNT', KEYS[1], '-inf', '+inf'), due_count, timers}
