-- Deletes the entries in ranges that every group has acknowledged, and returns their number. KEYS: the partition.
-- ARGV: the number of groups that have acknowledged them; the last id that all these groups have read; the maximum number of entries to
-- delete; and for each range its first id and the id after it.

-- A group that was created or set back since the ranges were computed may need their entries.
local groups, last_read, limit = redis.call('XINFO', 'GROUPS', KEYS[1]), ARGV[2], tonumber(ARGV[3])
if #groups ~= tonumber(ARGV[1]) then
    return 0
end
for _, group in ipairs(groups) do
    if is_before(field(group, 'last-delivered-id'), last_read) then
        return 0
    end
end

local stream, count = redis.call('XINFO', 'STREAM', KEYS[1]), 0
for i = 4, #ARGV, 2 do
    while count < limit do
        -- XRANGE copies the payloads into the script, so it reads few entries at a time.
        local ids = {}
        for index, entry in ipairs(redis.call('XRANGE', KEYS[1], ARGV[i], '(' .. ARGV[i + 1], 'COUNT', 64)) do
            ids[index] = entry[1]
        end
        if #ids > 0 then
            count = count + redis.call('XDEL', KEYS[1], unpack(ids))
        end
        if #ids < 64 then
            break
        end
    end
end

-- After XDEL, the server no longer computes the lag of a group that is not past the deleted entries, as it may have missed some. Here no
-- group has, so the deletion is taken off the record, unless another program has deleted unread entries. Without the right to do so,
-- the lag is unknown at times.
if count > 0 and not is_before(last_read, field(stream, 'max-deleted-entry-id')) then
    redis.pcall('XSETID', KEYS[1], field(stream, 'last-generated-id'), 'MAXDELETEDID', '0-1')
end
return count
