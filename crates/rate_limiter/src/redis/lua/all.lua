-- Decides on a limit of several parts: takes tokens from all parts, or from none. Only a charge takes from each part what
-- that part has. For each part with a state, it reads `letter_of`, `offset_of` and `ring_of`.
local function decide(part, part_op, tokens)
  local algorithm = algorithm_of[part]
  local has_state = letter_of[part] == LETTERS[algorithm]
  return RULES[algorithm](arg_of[part], part_op, tokens, has_state and front, has_state and offset_of[part] + 2,
    ring_of[part])
end

local part_op = op
if op == UP_TO then
  part_op = TAKE
  for part = 1, parts do
    local _, at_most = decide(part, UP_TO, cost)
    cost = at_most
  end
elseif op == CHARGE then
  part_op = UP_TO
end
local part_cost = cost

-- For each part: its own decision and its new state. For a log, also the new ring, or the new entries and their slot.
local status_of, new_state_of, new_ring_of, new_slot_of, new_entries_of = {}, {}, {}, {}, {}
local status, left, reset, delay, longest_ttl, changed = ALLOWED, EXACT, 0, 0, 0, false
-- If the caller asks for it: the remaining tokens and the reset of each part.
local report = ARGV[4]
local by_part = (report == '1' or report == '2') and {}
for part = 1, parts do
  local this_status, own_cost, own_left, own_reset, own_delay, state, ttl_micros, new_ring, new_slot, new_entries =
    decide(part, part_op, part_cost)
  status_of[part] = this_status
  if by_part then
    by_part[2 * part - 1], by_part[2 * part] = own_left, own_reset
  end
  if state ~= nil then
    changed, new_state_of[part] = true, state
    if new_ring then
      new_ring_of[part] = new_ring
    elseif new_entries then
      new_slot_of[part], new_entries_of[part] = new_slot, new_entries
    end
  end
  if this_status == ALLOWED then
    -- Comparisons are much cheaper than calls of `min` and `max`.
    longest_ttl = ttl_micros > longest_ttl and ttl_micros or longest_ttl
    if status == ALLOWED then
      cost = own_cost < cost and own_cost or cost
      left = own_left < left and own_left or left
      reset = own_reset > reset and own_reset or reset
      delay = own_delay > delay and own_delay or delay
    end
  elseif this_status == NEVER then
    left = status == NEVER and min(left, own_left) or own_left
    status = NEVER
  elseif this_status == REFUNDED then
    status = REFUNDED
  elseif status ~= NEVER then
    left = status == DENIED and max(left, own_left) or own_left
    status = DENIED
  end
end

if status == DENIED and op ~= PEEK and op ~= CHARGE then
  -- A part that would have allowed the request takes no tokens. It only corrects times that are ahead because the clock was
  -- set back.
  changed = false
  for part = 1, parts do
    if status_of[part] == ALLOWED then
      local _, _, _, _, _, state, _, new_ring = decide(part, REPAIR, cost)
      new_state_of[part], new_ring_of[part], new_entries_of[part] = state, new_ring, nil
    end
    changed = changed or new_state_of[part] ~= nil
  end
end

-- Returns the ring of a log after the decision. `start` and `length` locate the stored one.
local function ring_after(part, start, length)
  local ring, new_entries = new_ring_of[part], new_entries_of[part]
  if ring then
    return ring
  end
  ring = bytes(start, start + length)
  if new_entries then
    local at = new_slot_of[part] * ENTRY
    ring = sub(ring, 1, at) .. new_entries .. sub(ring, at + #new_entries + 1)
  end
  return ring
end
