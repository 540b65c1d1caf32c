-- Reads the state of a limit of one part. Its length is 18 bytes for all algorithms except the sliding window log.
local arg, offset, status, left, reset, delay, state, ttl_micros = 5, 3, REFUNDED, 0, 0, 0, nil, nil
local value = call('GET', key)
if not value and prefix > 0 and holds_state(string.sub(key, prefix + 1, -18), key) then
  -- The state was copied from the key that a release without names has used.
  value = call('GET', key)
end
if value and not (#value == 18 and read('c2', value) == FORMAT) then
  value = ignore_foreign(value, FORMAT)
end

