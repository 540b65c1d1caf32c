
-- Returns whether a key holds the state of a limit, rather than nothing or a value of the service. Every state begins with a
-- number whose first byte is zero. If there is a `copy`, the state is also copied to that key, unless it exists.
local function holds_state(name, copy)
  local value, find = redis.pcall('GETRANGE', name, 0, 37), string.find
  local is_state = type(value) == 'string' and value ~= '' and (#value == 18 and find(value, '^1[bcf]%z')
    or #value == 38 and find(value, '^1l%z') or find(value, '^1a.1[bcfl]%z') or find(value, '^1a.1n1[bcfln]'))
  return is_state and (not copy or redis.pcall('COPY', name, copy) == 1) or false
end

-- Returns false for a value of another algorithm, so that the limit starts with a new state. Raises an error for any other
-- value, which must not be replaced. `own` is the format of a value that the caller has failed to read.
local function ignore_foreign(value, own)
  if string.sub(value, 1, 1) ~= '1' then
    error({ err = 'RLFORMAT the value of the key has a format that this release does not know' })
  end
  if string.sub(value, 1, 2) == own or not string.find(value, '^1[abcfl]') then
    error({ err = 'RLCORRUPT the value of the key is damaged' })
  end
  return false
end
