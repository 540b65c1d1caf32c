-- Hands over the timers that 0.2 has stored beside one partition of a kind's stream. Times are in microseconds.
--
-- On a cluster, no script can reach both the timers and the jobs. So timers are first *taken*: they move to a batch with a token, where 0.2
-- no longer sees them. Anybody can then push that batch, which happens once for each token, and *clear* it.
--
-- KEYS: the due times of the timers; their records, as `KEY_LENGTH:KEYPAYLOAD`; the hash with the batch; and the partition.
-- ARGV: a command, and its arguments. A timer is returned as its id, its due time, its key and its payload.
local DUE_TIMES, RECORDS, TAKEN, PARTITION = unpack(KEYS)
local MAX_COUNT, MAX_BYTES = 128, 256 * 1024
-- The timer of a schedule stays until it is this late, because a process of 0.2 may still be repeating its job.
local SCHEDULE_GRACE = 10e6
-- A timer that is due after the cutoff (see src/jobs/import.rs) stays, unless it is further away than this.
local SOON = 100e3

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

local function read(id, due)
    local record = redis.call('HGET', RECORDS, id) or ''
    local length = string.match(record, '^(%d+):') or ''
    local key_start = length == '' and 1 or #length + 2
    local payload_start = key_start + (tonumber(length) or 0)
    return {id, tonumber(due), string.sub(record, key_start, payload_start - 1), string.sub(record, payload_start)}
end

-- Returns the first timers that can be taken, and the due time of the next one if there is any.
local function choose(cutoff)
    local timers, bytes, start = {}, 0, 0
    repeat
        local page = redis.call('ZRANGE', DUE_TIMES, start, start + MAX_COUNT - 1, 'WITHSCORES')
        for i = 1, #page, 2 do
            local due = tonumber(page[i + 1])
            if #timers == MAX_COUNT or bytes >= MAX_BYTES or (due > cutoff and due <= now + SOON) then
                return timers, due
            end
            if string.sub(page[i], 1, 1) ~= 's' or due < now - SCHEDULE_GRACE then
                timers[#timers + 1] = read(page[i], due)
                bytes = bytes + #timers[#timers][4]
            end
        end
        start = start + MAX_COUNT
    until #page == 0
    return timers
end

-- If the group does not exist, or the server does not know its lag, all entries count.
local function count_unhandled(name)
    local length = redis.call('XLEN', PARTITION)
    for _, fields in ipairs(length > 0 and redis.call('XINFO', 'GROUPS', PARTITION) or {}) do
        local group = {}
        for i = 1, #fields, 2 do
            group[fields[i]] = fields[i + 1]
        end
        if group.name == name and group.lag then
            return math.max(group.pending + group.lag, 0)
        end
    end
    return length
end

local commands = {}

-- The name of a group. Returns the number of its unhandled entries in the partition, and those of the due and of the other timers.
function commands.count()
    local batch = redis.call('HGET', TAKEN, 'token') and 1 or 0
    local all = redis.call('ZCOUNT', DUE_TIMES, '-inf', '+inf')
    local due = all > 0 and redis.call('ZCOUNT', DUE_TIMES, '-inf', string.format('%.0f', now)) or 0
    return {count_unhandled(ARGV[2]), due + batch, all - due}
end

-- A token, the cutoff, and the id of the only timer to take, if not the first ones. If a batch is left, that is returned instead.
-- Returns the token, the timers, and the earliest time at which a timer that is left can be due, or nil.
function commands.take()
    local token = redis.call('HGET', TAKEN, 'token')
    if token then
        return {token, cmsgpack.unpack(redis.call('HGET', TAKEN, 'timers')), 0}
    end

    local timers, next_due
    if ARGV[4] then
        local due = redis.call('ZSCORE', DUE_TIMES, ARGV[4])
        timers = {due and read(ARGV[4], due) or nil}
    else
        timers, next_due = choose(tonumber(ARGV[3]))
    end

    if #timers > 0 then
        -- These delete nothing. A script is not rolled back, so a missing permission has to show first. And after a write, a full server
        -- accepts the next one.
        redis.call('ZREM', DUE_TIMES, '')
        redis.call('HDEL', RECORDS, '')
        redis.call('HSET', TAKEN, 'token', ARGV[2], 'timers', cmsgpack.pack(timers))
    end
    for _, timer in ipairs(timers) do
        redis.call('ZREM', DUE_TIMES, timer[1])
        redis.call('HDEL', RECORDS, timer[1])
    end
    return {ARGV[2], timers, next_due or false}
end

-- The token of a batch that has been pushed.
function commands.clear()
    return redis.call('HGET', TAKEN, 'token') == ARGV[2] and redis.call('HDEL', TAKEN, 'token', 'timers') or 0
end

-- The rank at which to start. Returns the timers of schedules among the next 10,000, and whether there are more.
function commands.schedules()
    local page, timers = redis.call('ZRANGE', DUE_TIMES, ARGV[2], ARGV[2] + 9999, 'WITHSCORES'), {}
    for i = 1, #page, 2 do
        timers[#timers + 1] = string.sub(page[i], 1, 1) == 's' and read(page[i], page[i + 1]) or nil
    end
    return {timers, #page == 20000 and 1 or 0}
end

return commands[ARGV[1]]()
