-- Reads the arguments of a limit of any number of parts. `id_args` further ones follow those of each part.
local RULES = { token_bucket, token_bucket, fixed_window, sliding_window_counter, sliding_window_log }
-- The first two bytes of a state: "1", followed by "b", "f", "c", "l" or "n".
local VERSION, BUCKET, WINDOW, COUNTER, LOG, NONE = 49, 98, 102, 99, 108, 110
local LETTERS, ARG_COUNTS = { BUCKET, BUCKET, WINDOW, COUNTER, LOG }, { 6, 6, 3, 4, 3 }
local NO_STATE, byte, sub = '1n', string.byte, string.sub

-- For each part: the index of its first argument in ARGV, and its algorithm.
local parts, arg_of, algorithm_of = 0, {}, {}
local next_arg = 5
while ARGV[next_arg] do
  parts = parts + 1
  local algorithm = ARGV[next_arg] + 0
  arg_of[parts], algorithm_of[parts] = next_arg, algorithm
  next_arg = next_arg + ARG_COUNTS[algorithm] + id_args
end

