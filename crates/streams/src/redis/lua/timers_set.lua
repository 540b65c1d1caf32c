-- Stores a timer. Mirrors `Request::decide` in src/timers.rs.
-- ARGV: the id; the record; the due time; the delay; the condition; the channel of the movers; and their longest pause.
-- Returns the due time of the timer that has this id afterwards, or nil.
local IF_OVERDUE, IF_EARLIER = '1', '2'
local due = math.min(math.max(tonumber(ARGV[3]), now + ARGV[4]), 2 ^ 53 - 1)
local _, first_due = first_timer()

if ARGV[5] == IF_OVERDUE and not (first_due and first_due <= now) then
    return false
end
if ARGV[5] == IF_EARLIER then
    local waiting_due = tonumber(redis.call('ZSCORE', KEYS[1], ARGV[1]) or '')
    if due <= now or waiting_due and waiting_due <= due then
        return waiting_due or false
    end
end

-- A full server refuses only the first write of a script, so it changes nothing.
redis.call('ZADD', KEYS[1], string.format('%.0f', due), ARGV[1])
redis.call('HSET', KEYS[2], ARGV[1], ARGV[2])
if due <= now + ARGV[7] and not (first_due and first_due <= due) then
    -- The timer is stored, so a missing permission must not look like a failure.
    redis.pcall('PUBLISH', ARGV[6], '')
end
return due
