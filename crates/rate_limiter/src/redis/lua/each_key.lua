-- Prepares the loop that decides on all keys, one after the other. The arguments and the time are the same for each of them,
-- and a key may be repeated.
--
-- KEYS   the keys; their names have the same layout
-- ARGV   as for one key; only requests for decisions
-- reply  the time, and then for each key:
--          0, retry_after                           denied
--          1, taken, remaining, reset_after, delay  allowed
--          2, burst                                 the cost exceeds the burst
--        After an error, nothing was changed for that key, and it and the following keys are missing.

-- A key without a state looks for one of an earlier release, which rarely exists. One command checks that for all keys.
local function any_former_key_exists()
  local keys, names, sub = KEYS, {}, string.sub
  local count = #keys
  -- Without the "+" at its end, a key is that of release 0.1.0; see get_named.lua.
  local has_slots = sub(keys[1], -1) == '+'
  local last = has_slots and -19 or -18
  for n = 1, count do
    names[n] = sub(keys[n], prefix + 1, last)
  end
  for n = 1, has_slots and count or 0 do
    names[count + n] = sub(keys[n], 1, -2)
  end
  -- `unpack` takes a limited number of values. Beyond it, or after an error, each key is checked by itself.
  return #names > 1000 or redis.pcall('EXISTS', unpack(names)) ~= 0
end

-- Skips the lookup for each key if none of them has a former key.
local has_former_keys, look_up = nil, holds_state
local function holds_state(name, copy)
  if has_former_keys == nil then
    has_former_keys = prefix > 0 and any_former_key_exists()
  end
  return has_former_keys and look_up(name, copy)
end

local asked, replies, length = cost, { now }, 1
