-- Reads the entries of a sliding window log. `front` contains the beginning of the value of the key, which was read already.
local HEADER, ENTRY, SHORT, TIME_RANGE = 38, 8, 64, 2 ^ 48
local front = ''

-- The last entries that were read from behind `front`: their bytes, the index of the first, the index after the last, and
-- how many entries to read next.
local chunk, chunk_from, chunk_to, chunk_size = '', 0, 0, 4

-- Returns the time and the tokens of entry `n`, counted from the oldest. Each read fetches more entries than the one before.
local function entry(n, ring, first, count, capacity, last)
  local slot = (first + n) % capacity
  local start = ring + slot * 8
  local entry_at, tokens
  if start + 8 <= #front then
    entry_at, tokens = struct.unpack('>I6I2', front, start + 1)
  else
    if n >= chunk_to or n < chunk_from then
      local wanted = math.min(chunk_size, count - n, capacity - slot)
      chunk = redis.call('GETRANGE', key, start, start + wanted * 8 - 1)
      chunk_from, chunk_to, chunk_size = n, n + wanted, math.min(chunk_size * 4, 512)
    end
    entry_at, tokens = struct.unpack('>I6I2', chunk, (n - chunk_from) * 8 + 1)
  end
  -- Restores the time, which is stored modulo 2^48.
  return last - (last - entry_at) % 2 ^ 48, tokens + 1
end

-- Returns the bytes of the value from `start` up to `stop`, exclusive.
local function bytes(start, stop)
  if stop <= #front then
    return string.sub(front, start + 1, stop)
  end
  local got = redis.call('GETRANGE', key, start, stop - 1)
  if #got < stop - start then
    error({ err = 'RLCORRUPT the value of the key is cut short' })
  end
  return got
end

-- Returns the bytes of all entries from `n` on, oldest first.
local function rest(n, ring, first, count, capacity)
  if n >= count then
    return ''
  end
  local start, stop = (first + n) % capacity, (first + count - 1) % capacity + 1
  if start < stop then
    return bytes(ring + start * 8, ring + stop * 8)
  end
  return bytes(ring + start * 8, ring + capacity * 8) .. bytes(ring, ring + stop * 8)
end

