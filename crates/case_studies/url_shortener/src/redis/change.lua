-- Changes a link of an owner. ARGV: the owner, and the names and values of fields. The reply is 1 if it was there.
local found = redis.call('HMGET', KEYS[1], 'o', 'r')
if found[1] ~= ARGV[1] or found[2] then
    return 0
end
for index = 2, #ARGV, 2 do
    redis.call('HSET', KEYS[1], ARGV[index], ARGV[index + 1])
end
return 1
