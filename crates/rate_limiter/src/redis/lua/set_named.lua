
-- Writes the state of a named limit; see get_named.lua. Slots keep their order, so that long logs are changed in place.
if changed and op ~= PEEK and status ~= NEVER then
  local MAX_OTHERS = 32
  local states, logs, expires, others, same_layout = { '' }, {}, now, 0, is_own

  local function end_of(state, period)
    local letter = byte(state, 2)
    return read('>I8', state, letter == LOG and 11 or 3) + ((letter == LOG or letter == COUNTER) and period or 0)
  end

  -- `part` is 0 for the slot of another release. Without a state, the slot is left out.
  local function add(period, variant, state, slot, part)
    if not state then
      same_layout = false
      return
    end
    states[#states + 1] = write('>I6I6', period, variant) .. state
    expires = max(expires, end_of(state, period))
    if byte(state, 2) == LOG then
      logs[#logs + 1] = { slot = slot, part = part }
      same_layout = same_layout and not new_ring_of[part]
    end
  end

  local function add_part(part)
    local state, slot = new_state_of[part], slot_of[part]
    if state == nil then
      state = slot and sub(stored_front, slot.first, slot.last)
    end
    add(period_of[part], variant_of[part], state, slot, part)
  end

  for n = 1, is_own and slots or 0 do
    local slot = stored[n]
    if slot.owner then
      add_part(slot.owner)
    else
      local state = sub(stored_front, slot.first, slot.last)
      local is_kept = others < MAX_OTHERS and end_of(state, slot.period) > now
      others = others + (is_kept and 1 or 0)
      add(slot.period, slot.variant, is_kept and state, slot, 0)
    end
  end
  for part = 1, unmatched > 0 and parts or 0 do
    if not (slot_of[part] and slot_of[part].owner) then
      same_layout = false
      add_part(part)
    end
  end

  states[1] = write('>c2I2', SLOTS_V1, #states - 1)
  -- Increased by 2 ms if the number is not exact, so that the key never expires early.
  local ttl_millis = ceil((expires - now) / 1000) + (expires < EXACT and 0 or 2) + extra_ttl
  if expires <= now then
    call('DEL', target)
  elseif same_layout and #logs > 0 then
    for _, log in ipairs(logs) do
      if new_entries_of[log.part] then
        call('SETRANGE', target, log.slot.ring + new_slot_of[log.part] * ENTRY, new_entries_of[log.part])
      end
    end
    call('SETRANGE', target, 0, table.concat(states))
    call('PEXPIRE', target, ttl_millis)
  else
    for _, log in ipairs(logs) do
      states[#states + 1] = ring_after(log.part, log.slot and log.slot.ring, log.slot and log.slot.length)
    end
    call('SET', target, table.concat(states), 'PX', ttl_millis)
  end
end
