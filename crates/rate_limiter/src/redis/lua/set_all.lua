
-- Writes the state of a limit of several parts; see get_all.lua.
if changed and op ~= PEEK and status ~= NEVER then
  -- If some parts have paid a charge, the key also has to outlive the states of the empty ones.
  local has_taken = status == ALLOWED or op == CHARGE and longest_ttl > 0
  for part = 1, has_taken and status == DENIED and parts or 0 do
    if status_of[part] == DENIED then
      local state = new_state_of[part] or sub(front, offset_of[part], offset_of[part + 1] - 1)
      local letter, arg = letter_of[part], arg_of[part]
      -- A log counts for a period after its newest entry, and a counter for a period after its window.
      local period = letter == LOG and ARGV[arg + 2] + 0 or letter == COUNTER and ARGV[arg + 2] * ARGV[arg + 3] or 0
      longest_ttl = max(longest_ttl, read('>I8', state, letter == LOG and 11 or 3) + period - now)
    end
  end

  -- Rounded up, and increased by 2 ms if the number is not exact, so that the key never expires early.
  local ttl_millis = ceil(longest_ttl / 1000) + (longest_ttl < EXACT and 0 or 2) + extra_ttl
  local states, any_state, has_log, same_layout = { ALL_V1 .. string.char(parts) }, false, false, known
  for part = 1, parts do
    local state = new_state_of[part]
    if state == nil then
      state = known and sub(front, offset_of[part], offset_of[part + 1] - 1) or NO_STATE
    elseif not state then
      state = NO_STATE
    end
    local letter = byte(state, 2)
    any_state, has_log = any_state or state ~= NO_STATE, has_log or letter == LOG
    same_layout = same_layout and letter == letter_of[part] and not new_ring_of[part]
    states[part + 1] = state
  end
  if not any_state then
    call('DEL', key)
  elseif has_log and same_layout then
    for part = 1, parts do
      if new_entries_of[part] then
        call('SETRANGE', key, ring_of[part] + new_slot_of[part] * ENTRY, new_entries_of[part])
      end
    end
    call('SETRANGE', key, 0, table.concat(states))
    if has_taken then
      call('PEXPIRE', key, ttl_millis)
    end
  else
    for part = 1, has_log and parts or 0 do
      if byte(states[part + 1], 2) == LOG then
        states[#states + 1] = ring_after(part, ring_of[part], length_of[part])
      end
    end
    if has_taken then
      call('SET', key, table.concat(states), 'PX', ttl_millis)
    else
      -- A denial does not extend the life of the state.
      call('SET', key, table.concat(states), 'KEEPTTL')
    end
  end
end
