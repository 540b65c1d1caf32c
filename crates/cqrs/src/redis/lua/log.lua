-- Reads the events of a log. If all events are small, a plain XRANGE is used instead, which is faster.
-- KEYS: the log. ARGV: the number after which to start, the maximum number of events, and the number of bytes after which to stop.
-- Returns the number of the last event in the log, and the entries.
local after, limit, max_bytes = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local last, entries, bytes = redis.call('XLEN', KEYS[1]), {}, 0
while after < last and #entries < limit and bytes < max_bytes do
    -- Few events are read at a time, because each may be large.
    local count = math.min(32, limit - #entries)
    local chunk = redis.call('XRANGE', KEYS[1], string.format('%.0f-0', after + 1), '+', 'COUNT', count)
    if #chunk == 0 then
        break
    end
    for _, entry in ipairs(chunk) do
        entries[#entries + 1] = entry
        bytes = bytes + #entry[2][2] + #entry[2][10] + #(entry[2][12] or '')
    end
    after = after + #chunk
end
return {last, entries}
