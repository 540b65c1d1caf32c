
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
