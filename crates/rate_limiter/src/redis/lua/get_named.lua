-- Reads the state of a named limit, which releases with different parts may share. Mirrors limit/stored.rs.
--
-- KEYS   the key of release 0.1.0, followed by "+"
-- ARGV   the arguments of each part are followed by its id: the period, and the variant
-- state  "1p"; 2 bytes: the number of slots; for each slot 6 bytes: the period, 6 bytes: the variant, and the state of a part;
--        then the rings of all sliding window logs, in the order of the slots
local SLOTS_V1, ALL_V1 = '1p', '1a'
local target, is_own = key, true
front = call('GETRANGE', key, 0, 1023)
if front == '' then
  -- Earlier releases may still use their keys, so these are only read.
  is_own, key = false, sub(key, 1, -2)
  if not holds_state(key) then
    key = sub(key, prefix + 1, -18)
    key = holds_state(key) and key
  end
  front = key and call('GETRANGE', key, 0, 1023) or ''
end

local slots, offset = front == '' and 0 or 1, 1
if is_own then
  if #front < 4 or sub(front, 1, 2) ~= SLOTS_V1 then
    ignore_foreign(front, sub(front, 1, 2))
  end
  slots, offset = read('>I2', front, 3), 5
elseif sub(front, 1, 2) == ALL_V1 then
  slots, offset = byte(front, 3), 4
end
if #front == 1024 and offset + slots * (12 + HEADER) > 1024 then
  front = call('GETRANGE', key, 0, offset + slots * (12 + HEADER))
end

-- Each slot has the letter of its algorithm, its id, and the first and last offset of its state in `front`. A log also has the
-- offset of its ring in the value, and the length of the ring in bytes.
local stored = {}
for n = 1, slots do
  local period, variant
  if is_own and #front >= offset + 11 then
    period, variant, offset = read('>I6I6', front, offset)
  end
  local version, letter = byte(front, offset, offset + 1)
  local last = offset + (letter == LOG and HEADER or letter == NONE and 2 or 18) - 1
  if version ~= VERSION or #front < last then
    ignore_foreign('1')
  end
  stored[n] = { letter = letter, period = period, variant = variant, first = offset, last = last }
  offset = last + 1
end
for n = 1, slots do
  local slot = stored[n]
  if slot.letter == LOG then
    slot.ring, slot.length = offset - 1, read('>I4', front, slot.first + 26) * ENTRY
    offset = offset + slot.length
  end
end

-- For each part: its id, and the slot whose state it begins with.
local period_of, variant_of, slot_of, unmatched = {}, {}, {}, parts
for part = 1, parts do
  local algorithm = algorithm_of[part]
  local id = arg_of[part] + ARG_COUNTS[algorithm]
  local period, variant = ARGV[id] + 0, ARGV[id + 1] + 0
  period_of[part], variant_of[part] = period, variant
  for n = 1, slots do
    local slot = stored[n]
    if slot.period == period and slot.variant == variant and slot.letter == LETTERS[algorithm] then
      slot.owner, slot_of[part], unmatched = part, slot, unmatched - 1
    end
  end
end

-- An upgrade changes the state of a bucket in `front`. A slot that the decision does not change is written from `stored_front`.
local stored_front, is_refilled = front, nil
if unmatched > 0 and slots > 0 then
  -- The lowest 16 bits of the variant of a marker are MARKER plus its rank; see limit/plan.rs. Those of a sized part are SIZED
  -- plus the code of its size; see limit/unnamed_plan.rs.
  local INDEX_RANGE, MARKER, SIZED, MAX_EDIT_FACTOR = 2 ^ 16, 2 ^ 15, 2 ^ 14, 10

  local function size_of(variant)
    local code = (variant or 0) % INDEX_RANGE - SIZED
    return code >= 0 and (256 + code % 256) * 2 ^ floor(code / 256)
  end

  -- Returns how much the state in a slot restricts the key, if the part could have left that state itself.
  local function usage(part, slot)
    local has_marker = variant_of[part] % INDEX_RANGE >= MARKER or (slot.variant or 0) % INDEX_RANGE >= MARKER
    if has_marker or slot.letter ~= LETTERS[algorithm_of[part]] then
      return nil
    end
    local a, b = size_of(variant_of[part]), size_of(slot.variant)
    local is_longer = (slot.period or 0) > period_of[part]
    local is_other_period = is_longer and (slot.letter == WINDOW or IS_PLAN and slot.letter == COUNTER)
      or IS_PLAN and slot.letter == BUCKET and slot.period and slot.period ~= period_of[part]
    if is_other_period or a and b and max(a, b) > MAX_EDIT_FACTOR * min(a, b) then
      return nil
    end
    local used = read('>I8', front, slot.first + 2)
    local horizon = now + period_of[part] * (floor(variant_of[part] / INDEX_RANGE) + 1)
    return (slot.letter == LOG or used <= horizon) and used or nil
  end

  local same_parts = not is_own and slots == parts
  for part = 1, same_parts and parts or 0 do
    same_parts = same_parts and (stored[part].letter == NONE or usage(part, stored[part]) ~= nil)
  end
  for part = 1, parts do
    if same_parts then
      slot_of[part] = stored[part].letter ~= NONE and stored[part] or nil
    elseif not slot_of[part] then
      local most, most_counted = -1, 0
      for n = 1, slots do
        local slot = stored[n]
        local used = not slot.owner and usage(part, slot)
        local counted = (slot.letter == WINDOW or slot.letter == COUNTER) and read('>I8', front, slot.first + 10) or 0
        if used and (used > most or used == most and counted > most_counted) then
          slot_of[part], most, most_counted = slot, used, counted
        end
      end
    end
  end

  local function tokens_of(marker_variant)
    local rank = marker_variant % MARKER
    local dropped_bits = max(floor(rank / 512) - 1, 0)
    return (rank - dropped_bits * 512) * 2 ^ dropped_bits
  end

  -- Returns the time in which the quota of a new marker refills the tokens that the other markers of its period have counted.
  -- Returns nil if there are no such markers, or if one of them is not smaller.
  local function refill_after_upgrade(marker)
    local tokens, total = tokens_of(variant_of[marker]), nil
    for _, slot in ipairs(stored) do
      local is_other = not slot.owner and slot.period == period_of[marker] and slot.variant % INDEX_RANGE >= MARKER
      local micros = is_other and read('>I8', stored_front, slot.first + 2) - now or 0
      if micros > 0 then
        if tokens_of(slot.variant) >= tokens then
          return nil
        end
        total = (total or 0) + floor(micros * tokens_of(slot.variant) / tokens)
      end
    end
    return total
  end

  for marker = 1, is_own and parts or 0 do
    local variant = variant_of[marker]
    local refill = variant % INDEX_RANGE >= MARKER and not slot_of[marker] and refill_after_upgrade(marker)
    for part = 1, refill and parts or 0 do
      local slot, index = slot_of[part], variant_of[part] - (variant - variant % INDEX_RANGE)
      if slot and slot.letter == BUCKET and period_of[part] == period_of[marker] and index >= 0 and index < MARKER then
        if not IS_PLAN then
          -- The raised bucket of a former plan is full; see limit/unnamed_plan.rs.
          is_refilled = is_refilled or {}
          is_refilled[part] = true
        elseif now + refill < read('>I8', front, slot.first + 2) then
          front = sub(front, 1, slot.first + 1) .. write('>I8I8', now + refill, 0) .. sub(front, slot.last + 1)
        end
      end
    end
  end
end

local offset_of, letter_of, ring_of = {}, {}, {}
for part = 1, parts do
  local slot = slot_of[part]
  if slot and not (is_refilled and is_refilled[part]) then
    offset_of[part], letter_of[part], ring_of[part] = slot.first, slot.letter, slot.ring
  end
end

