-- A grant or a denial may be followed by two numbers for each part; see all.lua.
if status == ALLOWED and by_part then
  return { ALLOWED, op == PEEK and 0 or cost, now, left, reset, delay, unpack(by_part) }
elseif status == DENIED and report == '2' then
  -- A part that has denied the request reports no tokens, and its waiting time. The others still have the cost, unless they
  -- have paid a charge.
  for part = 1, parts do
    local n = 2 * part - 1
    if status_of[part] == DENIED then
      by_part[n], by_part[n + 1] = 0, by_part[n]
    elseif op ~= CHARGE then
      by_part[n] = by_part[n] + cost
    end
  end
  return { DENIED, 0, now, left, unpack(by_part) }
end
