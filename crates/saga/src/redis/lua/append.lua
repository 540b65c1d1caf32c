#!lua flags=allow-oom
-- Appends a record, and sets the phase and the lease. Without a record, only the phase and the lease change.
-- KEYS: the head, the records, and the sets of running sagas, of leases, of parked sagas and of ended sagas.
-- ARGV: the id, the caller's epoch, the number of existing records, the phase (0 running, 1 parked, 2 ended), the end of the
-- lease or '' to keep it, the current time, and optionally the record.
-- Returns 1 if a cancellation was requested, 0 if not, and -1 if the saga has another owner or has ended.
-- A full server refuses new sagas, but lets running ones end, since only those are ever deleted.
local id, epoch, index, phase, lease_end, now, record = unpack(ARGV)
local head = redis.call('HMGET', KEYS[1], 'epoch', 'length', 'phase', 'cancelled', 'until')
if head[1] ~= epoch then
    return -1
end
local length, old_phase, cancelled = head[2], head[3], tonumber(head[4])
local next_length = string.format('%.0f', index + 1)
if record and length == next_length then
    -- The caller repeats its last append, because it did not receive the reply.
    return cancelled
end
if length ~= index or old_phase == '2' then
    return -1
end
if record and phase == '2' and cancelled == 1 then
    phase = '0'
end
if phase ~= old_phase then
    if old_phase == '0' then
        redis.call('ZREM', KEYS[3], id)
        redis.call('ZREM', KEYS[4], id)
    else
        redis.call('ZREM', KEYS[5], id)
    end
    if phase == '0' then
        redis.call('ZADD', KEYS[3], 0, id)
    elseif phase == '1' then
        redis.call('ZADD', KEYS[5], 0, id)
    else
        redis.call('ZADD', KEYS[6], now, id)
    end
end
if lease_end == '' then
    lease_end = head[5]
end
if phase == '0' and (old_phase ~= '0' or lease_end ~= head[5]) then
    redis.call('ZADD', KEYS[4], lease_end, id)
end
if record then
    redis.call('RPUSH', KEYS[2], record)
    length = next_length
end
redis.call('HSET', KEYS[1], 'length', length, 'phase', phase, 'until', lease_end, 'changed', now)
return cancelled
