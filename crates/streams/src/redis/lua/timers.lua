-- The start of every script for timers. Times are in microseconds.
-- KEYS: the due times of a partition's timers, their records, and the partition.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

-- Returns the id and the due time of the first timer, if there is one.
local function first_timer()
    local first = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')
    return first[1], tonumber(first[2] or '')
end

-- Returns the key and the payload of a timer, which are stored as `KEY_LENGTH:KEYPAYLOAD`, or nothing if the record was deleted.
local function read_record(id)
    local record = redis.call('HGET', KEYS[2], id)
    if not record then
        return
    end
    local length = string.match(record, '^(%d+):') or ''
    local key_start = length == '' and 1 or #length + 2
    local payload_start = key_start + (tonumber(length) or 0)
    return string.sub(record, key_start, payload_start - 1), string.sub(record, payload_start)
end

