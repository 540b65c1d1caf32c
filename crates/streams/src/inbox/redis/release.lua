-- Ends the claim of a message, if the caller has it.
-- KEYS: the message. ARGV: the owner.
local stored = redis.call('GET', KEYS[1])
if stored and string.match(stored, '^%d+') == ARGV[1] then redis.call('DEL', KEYS[1]) end
return 0
