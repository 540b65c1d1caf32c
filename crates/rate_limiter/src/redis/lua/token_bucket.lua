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
