-- A script of the rate limiter makes one atomic decision on one key, in one round trip. `script.rs` assembles each script from
-- the files in its directory `lua`. The function `main` reads the state, runs the algorithm, writes the state and replies. Its
-- body is not indented. The helpers for rare cases follow it.
--
-- KEYS   1 the key of the limit
-- ARGV   1 the operation: 1 take, 2 take up to, 3 peek, 4 refund, and for several parts 5 charge. For a limit with a name,
--          10 * (length of the prefix + 1) is added; the key is then the prefix, the key of releases without names in braces,
--          and 16 digits.
--        2 the cost in tokens
--        3 the time, for tests; 0 for the time of the server
--        4 for a refund, the time at which the tokens were taken; otherwise 1 to report each part after a grant, or 2 to do
--          so after a denial as well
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

local function main(holds_state, ignore_foreign, wide_arithmetic)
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

local FORMAT = '1b'
-- Reads the state of a limit of one part. Its length is 18 bytes for all algorithms except the sliding window log.
local arg, offset, status, left, reset, delay, state, ttl_micros = 5, 3, REFUNDED, 0, 0, 0, nil, nil
local value = call('GET', key)
if not value and prefix > 0 and holds_state(string.sub(key, prefix + 1, -18), key) then
  -- The state was copied from the key that a release without names has used.
  value = call('GET', key)
end
if value and not (#value == 18 and read('c2', value) == FORMAT) then
  value = ignore_foreign(value, FORMAT)
end

-- Token bucket, GCRA and leaky bucket (algorithm 1), and leaky bucket as a queue (algorithm 2). Mirrors bucket.rs.
--
-- The state is the time at which the bucket is full again, and the missing tokens follow from it. To avoid fractions, tokens
-- are counted in units and time in ticks, so that a whole number of units flows in during each tick.
--
-- ARGV   burst in tokens; units per token; units of inflow per tick; microseconds per tick; ticks per period
-- state  "1b"; 8 bytes: the time at which the bucket is full; 8 bytes: the units by which the inflow until then exceeds the
--        missing units
local BUCKET_V1, QUEUE, MAX_EXACT_HIGH = '1b', 2, 2 ^ 21
local burst, scale, inflow, tick = ARGV[arg + 1] + 0, ARGV[arg + 2] + 0, ARGV[arg + 3] + 0, ARGV[arg + 4] + 0
if cost > burst and (op == TAKE or op == PEEK) then
  status, left = NEVER, burst
elseif value or op ~= REFUND then
  local capacity = burst * scale
  -- The microseconds of the current tick that have passed, and its number.
  local over = now % tick
  local at = (now - over) / tick

  -- Step 1: find the units that the bucket lacks, and the number of ticks until the inflow begins.
  local missing, ahead, changed = 0, 0, false
  if value then
    local high, low, spare = read('>I4I4I8', value, offset)
    local ticks = high < MAX_EXACT_HIGH and ceil((high * 2 ^ 32 + low) / tick) - at
      or wide_arithmetic().ticks_until(high, low, at * tick, tick)
    if ticks > 0 then
      local fill = ceil(capacity / inflow)
      if ticks <= fill then
        -- After a change of the quota, `spare` may exceed the inflow of a tick. It is ignored then.
        missing = min(ticks * inflow - (spare < inflow and spare or 0), capacity)
      else
        -- The stored time is further ahead than an empty bucket takes to fill. Up to one period ahead, a request with a later
        -- time was served first, and there is no inflow until that time. Further ahead, the clock was set back or the quota
        -- was changed, and the bucket is empty now.
        missing, ahead = capacity, ticks - fill
        if ahead > ARGV[arg + 5] + 0 then
          ahead, changed = 0, true
        end
      end
    end
  end

  -- Step 2: decide.
  if op == REFUND then
    status, changed = REFUNDED, true
    missing = max(missing - min(cost, burst) * scale, 0)
  elseif op ~= REPAIR then
    if op == UP_TO then
      -- At least one token is requested, so that a denial has a waiting time.
      cost = max(1, min(cost, floor((capacity - missing) / scale)))
    end
    local room = capacity - cost * scale
    if ahead > 0 or missing > room then
      status, left = DENIED, min((ahead + ceil((missing - room) / inflow)) * tick - over, EXACT)
    else
      if missing > 0 and ARGV[arg] + 0 == QUEUE then
        -- The request waits until everything before it has left the queue.
        delay = min(ceil(missing / inflow) * tick - over, EXACT)
      end
      missing, changed = missing + cost * scale, true
      status, left = ALLOWED, floor((capacity - missing) / scale)
    end
  end

  -- Step 3: encode the time at which the bucket is full. A full bucket needs no state.
  if changed then
    local fill = ceil(missing / inflow)
    local spare = fill * inflow - missing
    fill = fill + ahead
    if fill == 0 then
      state = false
    else
      ttl_micros = fill * tick - over
      reset = ttl_micros < EXACT and ttl_micros or EXACT
      local whole = now + ttl_micros
      if whole < EXACT then
        state = write('>c2I8I8', BUCKET_V1, whole, spare)
      else
        local high, low = wide_arithmetic().time_after(fill, at * tick, tick)
        state = write('>c2I4I4I8', BUCKET_V1, high, low, spare)
      end
    end
  end
end

if op ~= PEEK then
  if state then
    -- Rounded up, and increased by 2 ms if the number is not exact, so that the key never expires early.
    call('SET', key, state, 'PX', ceil(ttl_micros / 1000) + (ttl_micros < EXACT and 0 or 2) + extra_ttl)
  elseif state == false then
    call('DEL', key)
  end
end
if status == ALLOWED then
  return { ALLOWED, op == PEEK and 0 or cost, now, left, reset, delay }
elseif status == REFUNDED then
  return { REFUNDED, 0, now }
end
return { status, 0, now, left }
end

-- Returns whether a key holds the state of a limit, rather than nothing or a value of the service. Every state begins with a
-- number whose first byte is zero. If there is a `copy`, the state is also copied to that key, unless it exists.
local function holds_state(name, copy)
  local value, find = redis.pcall('GETRANGE', name, 0, 37), string.find
  local is_state = type(value) == 'string' and value ~= '' and (#value == 18 and find(value, '^1[bcf]%z')
    or #value == 38 and find(value, '^1l%z') or find(value, '^1a.1[bcfl]%z') or find(value, '^1a.1n1[bcfln]'))
  return is_state and (not copy or redis.pcall('COPY', name, copy) == 1) or false
end

-- Returns false for a value of another algorithm, so that the limit starts with a new state. Raises an error for any other
-- value, which must not be replaced. `own` is the format of a value that the caller has failed to read.
local function ignore_foreign(value, own)
  if string.sub(value, 1, 1) ~= '1' then
    error({ err = 'RLFORMAT the value of the key has a format that this release does not know' })
  end
  if string.sub(value, 1, 2) == own or not string.find(value, '^1[abcfl]') then
    error({ err = 'RLCORRUPT the value of the key is damaged' })
  end
  return false
end

-- Returns two functions for times beyond 2^53, which only slow buckets with large bursts reach. A Lua number cannot hold such
-- a time, so they work on its `high` and `low` 32 bits, byte by byte.
local function wide_arithmetic()
  local floor, HALF = math.floor, 2 ^ 32

  -- Returns the ticks from `start` until the time, rounded up. If that is not exact, it is longer than any bucket takes to fill.
  local function ticks_until(high, low, start, tick)
    high, low = high - floor(start / HALF), low - start % HALF
    if low < 0 then
      high, low = high - 1, low + HALF
    end

    local ticks, rest = 0, 0
    for n = 7, 0, -1 do
      local half = n > 3 and high or low
      rest = rest * 256 + floor(half / 256 ^ (n % 4)) % 256
      local digit = floor(rest / tick)
      ticks, rest = ticks * 256 + digit, rest - digit * tick
    end
    return rest > 0 and ticks + 1 or ticks
  end

  -- Returns the halves of `start + ticks * tick`.
  local function time_after(ticks, start, tick)
    local high, low, carry = 0, 0, 0
    for n = 0, 7 do
      carry = carry + ticks % 256 * tick + start % 256
      ticks, start = floor(ticks / 256), floor(start / 256)
      if n < 4 then
        low = low + carry % 256 * 256 ^ n
      else
        high = high + carry % 256 * 256 ^ (n - 4)
      end
      carry = floor(carry / 256)
    end
    return high, low
  end

  return { ticks_until = ticks_until, time_after = time_after }
end

return main(holds_state, ignore_foreign, wide_arithmetic)
