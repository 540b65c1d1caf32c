#!lua flags=allow-oom
-- Requests the cancellation of a running saga. KEYS: its head. Returns 0 if the saga is not running.
-- It runs on a full server too, like append.lua.
if redis.call('HGET', KEYS[1], 'phase') ~= '0' then
    return 0
end
redis.call('HSET', KEYS[1], 'cancelled', 1)
return 1
