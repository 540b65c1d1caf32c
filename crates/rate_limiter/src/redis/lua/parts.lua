-- Reads the arguments of a limit of any number of parts. `id_args` further ones follow those of each part.
local RULES = { token_bucket, token_bucket, fixed_window, sliding_window_counter, sliding_window_log }
local LETTERS, ARG_COUNTS = { 98, 98, 102, 99, 108 }, { 6, 6, 3, 4, 3 }
local LOG, NO_STATE, byte, sub = 108, '1n', string.byte, string.sub

-- For each part: the index of its first argument in ARGV, and its algorithm.
local parts, arg_of, algorithm_of = 0, {}, {}
local next_arg = 5
while ARGV[next_arg] do
  parts = parts + 1
  local algorithm = ARGV[next_arg] + 0
  arg_of[parts], algorithm_of[parts] = next_arg, algorithm
  next_arg = next_arg + ARG_COUNTS[algorithm] + id_args
end

