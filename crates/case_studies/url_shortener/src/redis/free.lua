-- Deletes a link that its owner has removed. The reply is 1 if it was there.
local found = redis.call('HMGET', KEYS[1], 'o', 'r')
if found[1] ~= ARGV[1] or not found[2] then
    return 0
end
return redis.call('DEL', KEYS[1])
