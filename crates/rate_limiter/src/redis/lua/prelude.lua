local call, math_lib, struct_lib = redis.call, math, struct
local floor, ceil, min, max = math_lib.floor, math_lib.ceil, math_lib.min, math_lib.max
local write, read = struct_lib.pack, struct_lib.unpack
local key, op, cost, now = KEYS[1], ARGV[1] + 0, ARGV[2] + 0, ARGV[3] + 0
-- REPAIR is used for a part that would allow a request which another part denies: it takes no tokens, and only corrects times
-- that are ahead because the clock was set back.
local TAKE, UP_TO, PEEK, REFUND, CHARGE, REPAIR = 1, 2, 3, 4, 5, 6
local DENIED, ALLOWED, NEVER, REFUNDED = 0, 1, 2, 3
local EXACT = 2 ^ 53

-- In tests, the time of the script is not that of the server. Keys get a longer expiry there, in milliseconds.
local extra_ttl = 0
if now == 0 then
  local time = call('TIME')
  now = time[1] * 1000000 + time[2]
else
  extra_ttl = 86400000
end

local prefix = (op - op % 10) / 10
op = op % 10

