-- Appends the timers that are due to their partition, and deletes them.
-- ARGV: the maximum number of timers; their maximum size in bytes; and the channel of the consumers.
-- Returns the number of moved timers, the time, and the due time of the first timer that is left, or nil.
local count, bytes = 0, 0
local id, due = first_timer()

if id and due <= now then
    -- These delete nothing. A script is not rolled back, so a missing permission has to show before the first append. And after a
    -- write, a full server accepts the appends, without which it could never drain.
    redis.call('ZREM', KEYS[1], '')
    redis.call('HDEL', KEYS[2], '')
end

while id and due <= now and count < tonumber(ARGV[1]) and bytes < tonumber(ARGV[2]) do
    local key, payload = read_record(id)
    local millis = string.format('%.0f', (due - due % 1000) / 1000)
    if key == '' then
        redis.call('XADD', KEYS[3], '*', 'h.streams-due', millis, 'p', payload)
    elseif key then
        redis.call('XADD', KEYS[3], '*', 'k', key, 'h.streams-due', millis, 'p', payload)
    end
    redis.call('ZREM', KEYS[1], id)
    redis.call('HDEL', KEYS[2], id)

    count, bytes = count + 1, bytes + #(payload or '')
    id, due = first_timer()
end

if count > 0 then
    redis.pcall('PUBLISH', ARGV[3], '')
end
return {count, now, due or false}
