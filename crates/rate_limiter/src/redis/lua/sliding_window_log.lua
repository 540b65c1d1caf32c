-- Sliding window log (algorithm 5). Mirrors sliding_window_log.rs.
--
-- ARGV   tokens; period
-- state  a header of 38 bytes, followed by a ring buffer of entries. The header contains:
--          2 bytes  "1l"
--          8 bytes  the number of tokens in the log
--          8 bytes  the time of the newest entry
--          4 bytes  the slot of the oldest entry
--          4 bytes  the number of entries
--          4 bytes  the capacity of the ring, in entries
--          8 bytes  a copy of the oldest entry
-- entry  6 bytes: the time modulo 2^48, which is 4 times the longest period; 2 bytes: the number of tokens - 1
--
-- A log of up to `SHORT` entries has no free slots, and is rewritten as a whole. In a longer log, a request writes only its
-- own slot and the header, so its cost does not depend on the length of the log.
--
-- In addition to the variables in header.lua, this file uses:
--   ring         the offset of the ring in the value of the key
--   state        the new header
--   new_ring     the new ring, if the whole ring has to be rewritten
--   new_entries  otherwise, the entries to write at slot `new_slot`
--   ttl_micros   nil leaves the expiry of the key unchanged
local LOG_V1 = '1l'
local tokens, period = ARGV[arg + 1] + 0, ARGV[arg + 2] + 0
if cost > tokens and (op == TAKE or op == PEEK) then
  status, left = NEVER, tokens
elseif value or op ~= REFUND then
  local taken, last, first, count, capacity, oldest_at, oldest_tokens = 0, 0, 0, 0, 0, 0, 0
  if value then
    taken, last, first, count, capacity, oldest_at, oldest_tokens = read('>I8I8I4I4I4I6I2', value, offset)
    oldest_at, oldest_tokens = last - (last - oldest_at) % TIME_RANGE, oldest_tokens + 1
  end
  chunk_to, chunk_size = 0, 4
  -- Tokens that have left the window are available again already, and are not refunded.
  local taken_at, refundable = 0, 0
  if op == REFUND then
    taken_at = ARGV[4] + 0
    refundable = taken_at + period > now and cost or 0
  end

  -- The bytes of all entries, if they have to be rewritten.
  local entries
  local set_back = op ~= REFUND and last > now + period
  if refundable > 0 or set_back then
    local parts, newest, n = {}, 0, 0
    chunk, chunk_from, chunk_to = rest(0, ring, first, count, capacity), 0, count
    while n < count do
      local entry_at, entry_tokens = read('>I6I2', chunk, n * ENTRY + 1)
      entry_at, entry_tokens, n = last - (last - entry_at) % TIME_RANGE, entry_tokens + 1, n + 1
      if set_back then
        -- The entry was made before the clock was set back. It counts from now on.
        entry_at = min(entry_at, now)
      elseif refundable > 0 and entry_at >= taken_at then
        -- Tokens are refunded from the entry that contains them: that of the request itself, or a later one that the
        -- request was merged into.
        local refunded = min(refundable, entry_tokens)
        refundable, entry_tokens, taken = refundable - refunded, entry_tokens - refunded, taken - refunded
      end
      if entry_tokens > 0 then
        parts[#parts + 1], newest = write('>I6I2', entry_at % TIME_RANGE, entry_tokens - 1), entry_at
      end
    end
    if set_back or refundable < cost then
      entries, last, oldest_at = table.concat(parts), newest, min(oldest_at, now)
      if entries == '' or newest + period <= now then
        entries, state = nil, false
      end
    end
  end

  if op == REFUND then
    status = REFUNDED
  elseif op ~= REPAIR then
    -- Skips the entries that have left the window.
    local expired, covered = 0, taken
    while expired < count and oldest_at + period <= now do
      covered, expired = covered - oldest_tokens, expired + 1
      if expired < count then
        if entries then
          oldest_at, oldest_tokens = read('>I6I2', entries, expired * ENTRY + 1)
          oldest_at, oldest_tokens = last - (last - oldest_at) % TIME_RANGE, oldest_tokens + 1
        else
          oldest_at, oldest_tokens = entry(expired, ring, first, count, capacity, last)
        end
      end
    end
    if op == UP_TO then
      cost = max(1, min(cost, tokens - covered))
    end
    local excess = covered + cost - tokens
    if excess > 0 then
      local free_at, n, entry_at, entry_tokens = now, expired, oldest_at, oldest_tokens
      while excess > 0 and n < count do
        free_at, excess, n = entry_at + period, excess - entry_tokens, n + 1
        if excess > 0 and n < count then
          if entries then
            entry_at, entry_tokens = read('>I6I2', entries, n * ENTRY + 1)
            entry_at, entry_tokens = last - (last - entry_at) % TIME_RANGE, entry_tokens + 1
          else
            entry_at, entry_tokens = entry(n, ring, first, count, capacity, last)
          end
        end
      end
      status, left = DENIED, free_at - now
      if expired >= SHORT and not entries then
        -- Removes the expired entries, so that the next denial does not have to skip them again.
        state = write('>c2I8I8I4I4I4I6I2', LOG_V1, covered, last, (first + expired) % capacity, count - expired, capacity,
          oldest_at % TIME_RANGE, oldest_tokens - 1)
      end
    else
      -- A request with an earlier time than the newest entry gets the time of that entry, so that the log stays sorted.
      last, taken = now > last and now or last, covered + cost
      status, left, ttl_micros = ALLOWED, tokens - taken, last + period - now
      reset = ttl_micros
      -- `extra` is the number of tokens without an entry; after the loop, the number of new entries.
      local live_count, stamp, extra = count - expired, last % TIME_RANGE, cost
      new_entries = ''
      while extra > 65536 do
        new_entries, extra = new_entries .. write('>I6I2', stamp, 65535), extra - 65536
      end
      new_entries = new_entries .. write('>I6I2', stamp, extra - 1)
      extra = #new_entries / ENTRY
      new_slot = capacity > SHORT and (first + count) % capacity or 0
      if not entries and live_count > 0 and live_count + extra > SHORT / 2 and live_count + extra <= capacity
        and new_slot + extra <= capacity and capacity > SHORT then
        state = write('>c2I8I8I4I4I4I6I2', LOG_V1, taken, last, (first + expired) % capacity, live_count + extra, capacity,
          oldest_at % TIME_RANGE, oldest_tokens - 1)
      else
        entries = (entries and string.sub(entries, expired * ENTRY + 1) or rest(expired, ring, first, count, capacity))
          .. new_entries
        new_entries = nil
      end
    end
  end

  if entries then
    local length = #entries / ENTRY
    if length <= SHORT then
      capacity = length
    elseif length > capacity then
      capacity = max(length, min(2 * length, tokens))
    end
    ttl_micros = last + period - now
    state = write('>c2I8I8I4I4I4', LOG_V1, taken, last, 0, length, capacity) .. string.sub(entries, 1, ENTRY)
    new_ring = capacity > length and entries .. string.rep('\0', (capacity - length) * ENTRY) or entries
  end
end
