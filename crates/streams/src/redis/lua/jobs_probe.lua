-- Looks at the stream in which 0.2 keeps a kind of job.
-- KEYS: the metadata of the stream, and the hash of its workers, which assign.lua describes.
-- ARGV: the duration of an importer's lease, in milliseconds.
-- Returns nil if there is no such stream. Otherwise the time in microseconds, and the numbers of old workers and of importers.
if not redis.call('HGET', KEYS[1], 'partitions') then
    return false
end

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local old_workers, importers = 0, 0

local state = redis.call('HGETALL', KEYS[2])
for i = 1, #state, 2 do
    if string.sub(state[i], 1, 2) == 'm:' and state[i + 1] * 1000 > now then
        if redis.call('HGET', KEYS[2], 'l:' .. string.sub(state[i], 3)) == ARGV[1] then
            importers = importers + 1
        else
            old_workers = old_workers + 1
        end
    end
end
return {now, old_workers, importers}
