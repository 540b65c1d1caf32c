-- Decides on all keys, one after the other. The arguments and the time are the same for each of them, and a key may be repeated.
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
  local names, count, sub = {}, 0, string.sub
  for n = 1, #KEYS do
    local name = KEYS[n]
    if string.byte(name, -1) == 43 then
      -- Without the "+", it is the key of release 0.1.0; see get_named.lua.
      name, count = sub(name, 1, -2), count + 1
      names[count] = name
    end
    count = count + 1
    names[count] = sub(name, prefix + 1, -18)
  end
  -- `unpack` takes a limited number of values. Beyond it, or after an error, each key is checked by itself.
  return count > 1000 or redis.pcall('EXISTS', unpack(names)) ~= 0
end

local holds_state_itself, has_former_keys = holds_state, nil
holds_state = function(name)
  if has_former_keys == nil then
    has_former_keys = any_former_key_exists()
  end
  return has_former_keys and holds_state_itself(name)
end

local asked, replies, length = cost, { now }, 1
local function decide_on_each()
  for n = 1, #KEYS do
    key, cost = KEYS[n], asked
