-- Deletes the entries that every group has acknowledged. Also removes consumers without pending entries that were idle for more
-- than ARGV[1] milliseconds. Returns the number of deleted entries.
-- KEYS: the partition.

-- Adds 1 to the second part of an id, digit by digit. At its maximum, the id stays, and its entry is deleted with the next one.
local function next_id(id)
    if string.find(id, '%-18446744073709551615$') then
        return id
    end
    local head, digit, nines = string.match(id, '^(.-)([0-8]?)(9*)$')
    return head .. ((tonumber(digit) or 0) + 1) .. string.rep('0', #nines)
end

local first_needed
for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
    local name, needed = field(group, 'name'), next_id(field(group, 'last-delivered-id'))
    if field(group, 'pending') > 0 then
        needed = redis.call('XPENDING', KEYS[1], name)[2]
    end
    if not first_needed or is_before(needed, first_needed) then
        first_needed = needed
    end
    for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', KEYS[1], name)) do
        if field(consumer, 'pending') == 0 and field(consumer, 'idle') > tonumber(ARGV[1]) then
            redis.call('XGROUP', 'DELCONSUMER', KEYS[1], name, field(consumer, 'name'))
        end
    end
end
if not first_needed then
    return 0
end
return redis.call('XTRIM', KEYS[1], 'MINID', first_needed)
