-- Claims a message. Mirrors `MemoryInbox::claim`.
-- KEYS: the message. ARGV: the owner, and the lease in milliseconds.
local stored = redis.call('GET', KEYS[1])
if stored == 'handled' then return 'handled' end

if stored and string.match(stored, '^%d+') ~= ARGV[1] then
    -- If the clock was set back, the lease restarts. Earlier releases did not store its duration, and a user may lack the
    -- permission for `PTTL`.
    local lease = string.match(stored, ':(%d+)$')
    local left = lease and redis.pcall('PTTL', KEYS[1])
    if type(left) == 'number' and left > tonumber(lease) then redis.call('SET', KEYS[1], stored, 'PX', lease) end
    return 'busy'
end

redis.call('SET', KEYS[1], ARGV[1] .. ':' .. ARGV[2], 'PX', ARGV[2])
return 'acquired'
