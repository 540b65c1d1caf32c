-- The beginning of every script of the rate limiter. A script makes one decision on one key, in one round trip. The scripts for
-- many keys make the same decision on each of their keys; see each_key.lua.
--
-- KEYS   1 the key of the limit
-- ARGV   1 the operation: 1 take, 2 take up to, 3 peek, 4 refund. For a limit with a name, 10 * (length of the prefix + 1) is
--          added; the key is then the prefix, the key of releases without names in braces, and 16 digits.
--        2 the cost in tokens
--        3 the time, for tests; 0 for the time of the server
--        4 for a refund, the time at which the tokens were taken; otherwise 1 if a grant is to report each part
--        5 and following: for each part of the limit, the number of its algorithm and the arguments listed in its file
-- reply  {0, 0, at, retry_after}                        denied
--        {1, taken, at, remaining, reset_after, delay}  allowed
--        {2, 0, at, burst}                              the cost exceeds the burst
--        {3, 0, at}                                     refunded
-- state  the format version "1", the letter of the algorithm, and the fields listed in its file; integers are big-endian
--
-- Times are whole microseconds. Lua numbers are exact up to 2^53. All numbers are integers below that, and so are the
-- quotients of two of them after rounding. Longer times are reported as 2^53, which is 285 years.
--
-- The file of an algorithm is inlined, because a function call would cost more than the decision. It reads:
--   op, cost, now  the operation, the tokens and the time
--   arg            the index in ARGV of the number of the algorithm; its arguments follow
--   value, offset  the state begins at this offset of the value; `value` is false if there is no state
-- and it sets:
--   status         DENIED, ALLOWED, NEVER or REFUNDED
--   cost           the number of tokens it decided on
--   left           the remaining tokens; after a denial, the waiting time; for NEVER, the burst
--   reset, delay   the last two fields of the reply
--   state          the new state; nil if it is unchanged, false if the key has to be deleted
--   ttl_micros     how long the new state is needed
local call, floor, ceil, min, max = redis.call, math.floor, math.ceil, math.min, math.max
local write, read = struct.pack, struct.unpack
local key, op, cost, now = KEYS[1], ARGV[1] + 0, ARGV[2] + 0, ARGV[3] + 0
-- REPAIR is used for a part that would allow a request which another part denies: it takes no tokens, and only corrects times
-- that are ahead because the clock was set back.
local TAKE, UP_TO, PEEK, REFUND, REPAIR = 1, 2, 3, 4, 5
local DENIED, ALLOWED, NEVER, REFUNDED = 0, 1, 2, 3
local EXACT = 9007199254740992

-- In tests, the time of the script is not that of the server. Keys get a longer expiry there, in milliseconds.
local extra_ttl = 0
if now == 0 then
  local time = call('TIME')
  now = time[1] * 1000000 + time[2]
else
  extra_ttl = 86400000
end

local prefix = floor(op / 10)
op = op % 10
-- Returns whether a key holds the state of a limit, rather than nothing or a value of the service. Every state begins with a
-- number whose first byte is zero.
local function holds_state(name)
  local value, find = redis.pcall('GETRANGE', name, 0, 37), string.find
  return type(value) == 'string' and value ~= '' and (#value == 18 and find(value, '^1[bcf]%z')
    or #value == 38 and find(value, '^1l%z') or find(value, '^1a.1[bcfl]%z') or find(value, '^1a.1n1[bcfln]')) and true or false
end

-- Copies the state that a release without names has stored, unless the limit has a state already.
local function adopt()
  local former = prefix > 0 and string.sub(key, prefix + 1, -18)
  return former and holds_state(former) and redis.pcall('COPY', former, key) == 1
end

-- Returns false for a value of another algorithm, so that the limit starts with a new state. Raises an error for any other
-- value, which must not be replaced.
local function ignore_foreign(value, own)
  local version, letter = string.byte(value, 1, 2)
  if version ~= 49 then
    error({ err = 'RLFORMAT the value of the key has a format that this release does not know' })
  end
  if letter == own or not (letter == 97 or letter == 98 or letter == 99 or letter == 102 or letter == 108) then
    error({ err = 'RLCORRUPT the value of the key is damaged' })
  end
  return false
end

