-- Returns the number of group members with a valid lease. KEYS: the hash that assign.lua describes. If ARGV[1] is `forget`, the hash
-- of a group without members is deleted.
local time = redis.call('TIME')
local now, lease_ends, lengths, count = time[1] * 1000 + math.floor(time[2] / 1000), {}, {}, 0
local state = redis.call('HGETALL', KEYS[1])
for i = 1, #state, 2 do
    local kind, name = string.sub(state[i], 1, 2), string.sub(state[i], 3)
    if kind == 'm:' then
        lease_ends[name] = tonumber(state[i + 1])
    elseif kind == 'l:' then
        lengths[name] = tonumber(state[i + 1])
    end
end
for name, lease_end in pairs(lease_ends) do
    if math.min(lease_end, now + (lengths[name] or lease_end)) > now then
        count = count + 1
    end
end
if count == 0 and ARGV[1] == 'forget' then
    redis.call('UNLINK', KEYS[1])
end
return count
