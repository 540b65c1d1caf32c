-- Sliding window counter (algorithm 4). Mirrors sliding_window_counter.rs.
--
-- ARGV   tokens; ticks per period; microseconds per tick
-- state  "1c"; 8 bytes: the end of the current window; 4 bytes: the number of tokens taken in the previous window;
--        4 bytes: the number of tokens taken in the current window
local COUNTER_V1 = '1c'
local tokens, ticks, tick = ARGV[arg + 1] + 0, ARGV[arg + 2] + 0, ARGV[arg + 3] + 0
if cost > tokens and (op == TAKE or op == PEEK) then
  status, left = NEVER, tokens
elseif value or op ~= REFUND then
  local period = ticks * tick
  local ends = now - now % period + period
  local before, taken, changed = 0, 0, false
  if value then
    local was, earlier, later = read('>I8I4I4', value, offset)
    if now < was then
      -- The clock is handled as in fixed_window.lua.
      before, taken = earlier, later
      if was > ends then
        if was - ends <= period then
          ends = was
        else
          changed = true
        end
      end
    elseif now - was < period then
      before = later
    end
  end
  if op == REFUND then
    status, changed = REFUNDED, true
    local begins, taken_at = ends - period, ARGV[4] + 0
    if taken_at >= begins then
      taken = max(taken - cost, 0)
    elseif taken_at + period >= begins then
      before = max(before - cost, 0)
    end
  elseif op ~= REPAIR then
    -- The tokens of the previous window, times the ticks of it that the sliding window still covers. A product above 2^53 is
    -- not exact, but exceeds every possible `room`.
    local covered = before * min(ceil((ends - now) / tick), ticks)
    if op == UP_TO then
      cost = max(1, min(cost, floor(((tokens - taken) * ticks - covered) / ticks)))
    end
    local room = tokens - taken - cost
    if room < 0 or covered > room * ticks then
      -- The previous window leaves the sliding window tick by tick, followed by the current one.
      local leaves, held = ends, before
      if room < 0 then
        leaves, room, held = ends + period, tokens - cost, taken
      end
      leaves = leaves - (held > 0 and min(floor(room * ticks / held), ticks) * tick or period)
      status, left = DENIED, max(leaves - now, 0)
    else
      taken, changed = taken + cost, true
      status, left = ALLOWED, floor((room * ticks - covered) / ticks)
    end
  end
  if changed then
    ttl_micros = ends + period - now
    reset, state = ttl_micros, write('>c2I8I4I4', COUNTER_V1, ends, before, taken)
  end
end
