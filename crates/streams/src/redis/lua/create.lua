-- Creates the group ARGV[1] at the end of a partition, unless it exists. KEYS: the partition.
local stream, added = redis.pcall('XINFO', 'STREAM', KEYS[1]), 0
if not stream.err then
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
        if field(group, 'name') == ARGV[1] then
            return 0
        end
    end
    added = field(stream, 'entries-added')
end
-- Without ENTRIESREAD, the server would not know the lag of the group.
redis.call('XGROUP', 'CREATE', KEYS[1], ARGV[1], '$', 'MKSTREAM', 'ENTRIESREAD', string.format('%.0f', added))
return 1
