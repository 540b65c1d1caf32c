
-- Appends the decision on one of many keys to the reply; see each_key.lua.
if status == ALLOWED then
  replies[length + 1], replies[length + 2], replies[length + 3] = ALLOWED, op == PEEK and 0 or cost, left
  replies[length + 4], replies[length + 5] = reset, delay
  length = length + 5
else
  replies[length + 1], replies[length + 2] = status, left
  length = length + 2
end
