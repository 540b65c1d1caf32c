-- Reads the state of a limit that is a single sliding window log: the header, and up to `SHORT` entries of the ring.
local arg, offset, status, left, reset, delay, state, ttl_micros = 5, 3, REFUNDED, 0, 0, 0, nil, nil
local ring, new_ring, new_slot, new_entries = HEADER, nil, nil, nil
front = call('GETRANGE', key, 0, HEADER + SHORT * ENTRY - 1)
if front == '' and prefix > 0 and holds_state(string.sub(key, prefix + 1, -18), key) then
  -- The state was copied from the key that a release without names has used.
  front = call('GETRANGE', key, 0, HEADER + SHORT * ENTRY - 1)
end
local value = front
if front == '' then
  value = call('EXISTS', key) == 1 and ignore_foreign(front)
elseif not (#front >= HEADER and read('c2', front) == FORMAT) then
  value = ignore_foreign(front, FORMAT)
end

