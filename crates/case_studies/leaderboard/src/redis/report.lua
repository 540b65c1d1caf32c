-- Reports points: all of them count, or none. KEYS: the board, the points and the names of a season, and the request. ARGV: the
-- settings that the caller knows, the number of the season, 1 if points are added up, the highest total, the content of the request
-- or '', how many seconds it is remembered; and an id, points and a name or '' for each entry. The reply is 0 if the points count, 1
-- if the request was counted before, 2 if that one had another content, and 3 if the settings have changed.
--
-- Points are stored with the opposite sign, so that equal points are in the order of their ids.
if redis.call('HGET', KEYS[1], 'settings') ~= ARGV[1] then
    return 3
end
if ARGV[5] ~= '' then
    local content = redis.call('GET', KEYS[4])
    if content then
        return content == ARGV[5] and 1 or 2
    end
    redis.call('SET', KEYS[4], ARGV[5], 'EX', ARGV[6])
end
redis.call('HSET', KEYS[1], 'season ' .. ARGV[2], '')
local is_sum, most = ARGV[3] == '1', tonumber(ARGV[4])
for place = 7, #ARGV, 3 do
    local id, points, name = ARGV[place], ARGV[place + 1], ARGV[place + 2]
    if is_sum then
        local before = redis.call('ZSCORE', KEYS[2], id)
        local total = (before and tonumber(before) or 0) - tonumber(points)
        redis.call('ZADD', KEYS[2], math.max(-most, math.min(most, total)), id)
    else
        redis.call('ZADD', KEYS[2], 'LT', -tonumber(points), id)
    end
    if name ~= '' then
        redis.call('HSET', KEYS[3], id, name)
    end
end
return 0
