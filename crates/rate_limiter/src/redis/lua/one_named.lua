-- The fast path of a named limit: it has one part, which is no log, and the value has only the slot of that part; see
-- get_named.lua. The block is continued by set.lua and reply.lua.
local kind, last_arg, rule, head = ARGV[5] + 0, #ARGV, nil, nil
if kind <= 2 and last_arg == 12 then
  rule, head = token_bucket, 12642
elseif kind == 3 and last_arg == 9 then
  rule, head = fixed_window, 12646
elseif kind == 4 and last_arg == 10 then
  rule, head = sliding_window_counter, 12643
end
local value = rule and call('GETRANGE', key, 0, 34) or ''
local header = #value == 34 and write('>I2I2I6I6', 12656, 1, ARGV[last_arg - 1] + 0, ARGV[last_arg] + 0)
if header and string.sub(value, 1, 16) == header and read('>I2', value, 17) == head then
  local status, cost, left, reset, delay, state, ttl_micros = rule(5, op, cost, value, 19)
  state = state and header .. state
