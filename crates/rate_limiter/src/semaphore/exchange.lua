#!lua flags=allow-oom
-- Applies changes to the queue of one key of a semaphore. `rule.rs` has the rule, and `server.rs` the actions and the reply.
--
-- KEYS[1]  the tickets in their order. Each is an id of 16 bytes, a limit, a lease, and the time at which the lease ends
-- ARGV     for each change: the action, the id, the limit and the lease
-- Times are in milliseconds.
--
-- It runs on a full server too, because the handlers that make room may need permits. Tickets are small, and expire.
local FORMAT, SIZE = '>c16ddd', 40
local LEAVE, JOIN, TAKE = '0', '2', '3'

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local stored = redis.call('GET', KEYS[1]) or ''

local actions = {}
for i = 1, #ARGV, 4 do
  actions[ARGV[i + 1]] = ARGV[i]
end

local queue, places, holders, last_end = {}, {}, 0, 0
local function append(id, limit, lease, ends)
  if holders == #queue and holders < limit then
    holders = holders + 1
  end
  queue[#queue + 1] = struct.pack(FORMAT, id, limit, lease, ends)
  places[id] = #queue
  last_end = math.max(last_end, ends)
end

for offset = 1, #stored, SIZE do
  local id, limit, lease, ends = struct.unpack(FORMAT, stored, offset)
  if ends > now and actions[id] ~= LEAVE then
    -- More than a lease is left if the clock was set back.
    append(id, limit, lease, actions[id] and now + lease or math.min(ends, now + lease))
  end
end

local reply = { 0 }
for i = 1, #ARGV, 4 do
  local action, id, limit, lease = ARGV[i], ARGV[i + 1], tonumber(ARGV[i + 2]), tonumber(ARGV[i + 3])
  local has_room = holders == #queue and holders < limit
  if not places[id] and (action == JOIN or (action == TAKE and has_room)) then
    append(id, limit, lease, now + lease)
  end
  reply[#reply + 1] = places[id] or 0
end
reply[1] = holders

local changed = table.concat(queue)
if changed ~= stored and #queue == 0 then
  redis.call('DEL', KEYS[1])
elseif changed ~= stored then
  redis.call('SET', KEYS[1], changed, 'PX', string.format('%.0f', last_end - now))
end
return reply
