-- Reads the events of a stream.
-- KEYS: the log, the list of the numbers of the stream's events.
-- ARGV: the version after which to start, the maximum number of events, and the number of bytes after which to stop.
-- Returns the version of the stream, and the entries.
local after, limit, max_bytes = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local version, entries, bytes = redis.call('LLEN', KEYS[2]), {}, 0
if after >= version then
    return {version, entries}
end
local numbers = redis.call('LRANGE', KEYS[2], ARGV[1], string.format('%.0f', after + limit - 1))
local first = 1
while first <= #numbers and bytes < max_bytes do
    -- Finding an entry takes longer than reading it, so adjacent entries are read together. At most 32, because each may be
    -- large.
    local last = first
    while last < #numbers and last < first + 31 and numbers[last + 1] - numbers[last] == 1 do
        last = last + 1
    end
    for _, entry in ipairs(redis.call('XRANGE', KEYS[1], numbers[first] .. '-0', numbers[last] .. '-0')) do
        entries[#entries + 1] = entry
        bytes = bytes + #entry[2][2] + #entry[2][10] + #(entry[2][12] or '')
    end
    first = last + 1
end
return {version, entries}
