-- Fixed window (algorithm 3). Mirrors fixed_window.rs.
--
-- ARGV   tokens; period, or 0 for a calendar month in UTC
-- state  "1f"; 8 bytes: the end of the latest window; 8 bytes: the number of tokens taken in that window
local WINDOW_V1 = '1f'
local tokens, period = ARGV[arg + 1] + 0, ARGV[arg + 2] + 0
if cost > tokens and (op == TAKE or op == PEEK) then
  status, left = NEVER, tokens
elseif value or op ~= REFUND then
  local ends, end_of_month
  if period > 0 then
    ends = now - now % period + period
  else
    -- Mirrors window.rs, which explains the numbers.
    local function days_before(year)
      return 365 * year + floor(year / 4) - floor(year / 100) + floor(year / 400)
    end
    function end_of_month(time)
      local DAY = 86400000000
      local today = floor(time / DAY)
      local day = (today + 719468) % 146097
      local year = floor((day - floor(day / 1460) + floor(day / 36524) - floor(day / 146096)) / 365)
      local month = floor((5 * (day - days_before(year)) + 2) / 153)
      local next_month = month == 11 and days_before(year + 1) or days_before(year) + floor((153 * (month + 1) + 2) / 5)
      return (today + next_month - day) * DAY
    end
    local LONGEST_MONTH = 31 * 86400000000
    ends, period = end_of_month(now), LONGEST_MONTH
  end
  local taken, changed = 0, false
  if value then
    local was, count = read('>I8I8', value, offset)
    if now < was then
      -- The stored window is the current one or a later one. It is up to one period ahead if a request with a later time
      -- was served first. If it is further ahead, the clock was set back, and the taken tokens count in the current window.
      taken = count
      if was > ends then
        if was - ends <= period then
          ends = was
        else
          changed = true
        end
      end
    end
  end
  if op == REFUND then
    status = REFUNDED
    -- Tokens of an earlier window are not refunded, because that window no longer counts.
    changed = (end_of_month and end_of_month(ARGV[4] + 0) or ARGV[4] + period) >= ends
    taken = max(taken - cost, 0)
  elseif op ~= REPAIR then
    if op == UP_TO then
      cost = max(1, min(cost, tokens - taken))
    end
    if taken + cost > tokens then
      status, left = DENIED, ends - now
    else
      taken, changed = taken + cost, true
      status, left = ALLOWED, tokens - taken
    end
  end
  if changed then
    ttl_micros = ends - now
    reset, state = ttl_micros, write('>c2I8I8', WINDOW_V1, ends, taken)
  end
end
