-- Writes a batch of changes atomically, and renews the lease of the queue.
-- KEYS: the lease, and a hash for each kind of value.
-- ARGV: the holder; the duration of the lease in milliseconds; for each hash the number of fields to delete, and these fields; for
-- each hash the number of arguments of HSET, and these arguments.
-- Returns 1, or 2 if the server is full, or 0 if another process holds the lease. Only in the last case is nothing written.
if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then
    return 0
end
-- A full server refuses HSET, unless the script has called a write command before. Only sending makes room, so writes must go on.
local is_full = type(redis.pcall('HSET', KEYS[1], 'holder', ARGV[1])) == 'table'
if is_full then
    redis.call('HDEL', KEYS[1], '')
end
local index = 3
local function run_for_each_hash(command)
    for hash = 2, #KEYS do
        local first = index + 1
        index = first + ARGV[index]
        while first < index do
            -- The Lua stack limits the number of arguments of a call.
            local last = math.min(first + 3999, index - 1)
            redis.call(command, KEYS[hash], unpack(ARGV, first, last))
            first = last + 1
        end
    end
end
run_for_each_hash('HDEL')
run_for_each_hash('HSET')
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
redis.call('HSET', KEYS[1], 'until', string.format('%.0f', now + ARGV[2]), 'at', string.format('%.0f', now))
return is_full and 2 or 1
