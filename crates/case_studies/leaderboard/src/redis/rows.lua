-- Reads rows of a season. KEYS: its points and names. ARGV: how many places to skip, the most rows, and an id or ''. With an id, the rows
-- are those around it, and the first argument says how many before it. The reply is the number of places before the first row, the number
-- of participants ahead of it, and the id, the points with the opposite sign and the name of each row.
local first, last = tonumber(ARGV[1]), 0
if ARGV[3] ~= '' then
    local place = redis.call('ZRANK', KEYS[1], ARGV[3])
    if not place then
        return {}
    end
    first = math.max(0, place - first)
    last = place + tonumber(ARGV[2])
else
    last = first + tonumber(ARGV[2]) - 1
end
local rows = redis.call('ZRANGE', KEYS[1], first, last, 'WITHSCORES')
if #rows == 0 then
    return {}
end
local reply = {first, redis.call('ZCOUNT', KEYS[1], '-inf', '(' .. rows[2])}
for place = 1, #rows, 2 do
    reply[#reply + 1] = rows[place]
    reply[#reply + 1] = rows[place + 1]
    reply[#reply + 1] = redis.call('HGET', KEYS[2], rows[place]) or ''
end
return reply
