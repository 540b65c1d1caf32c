-- A grant may be followed by two numbers for each part; see all.lua.
if status == ALLOWED and by_part then
  return { ALLOWED, op == PEEK and 0 or cost, now, left, reset, delay, unpack(by_part) }
end
