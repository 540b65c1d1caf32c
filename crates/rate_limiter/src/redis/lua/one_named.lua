-- Checks for the fast path of a named limit: it has one part, which is no log, and the value has only the slot of that part; see
-- get_named.lua.
local SLOTS_V1, BUCKET_V1, WINDOW_V1, COUNTER_V1 = '1p', '1b', '1f', '1c'
local kind, last_arg, rule, format = ARGV[5] + 0, #ARGV, nil, nil
if kind <= 2 and last_arg == 12 then
  rule, format = token_bucket, BUCKET_V1
elseif kind == 3 and last_arg == 9 then
  rule, format = fixed_window, WINDOW_V1
elseif kind == 4 and last_arg == 10 then
  rule, format = sliding_window_counter, COUNTER_V1
end
local value = rule and call('GETRANGE', key, 0, 34) or ''
local header = #value == 34 and write('>c2I2I6I6', SLOTS_V1, 1, ARGV[last_arg - 1] + 0, ARGV[last_arg] + 0)
local has_one_slot = header and string.sub(value, 1, 18) == header .. format

