-- Reads the state of a limit of several parts.
--
-- state  "1a"; 1 byte: the number of parts; for each part its state, or "1n" if it has none; then the rings of all sliding
--        window logs, in the order of the parts
local ALL_V1 = '1a'
front = call('GETRANGE', key, 0, max(1023, 3 + parts * HEADER))
if front == '' and prefix > 0 and holds_state(sub(key, prefix + 1, -18), key) then
  -- The state was copied from the key that a release without names has used.
  front = call('GETRANGE', key, 0, max(1023, 3 + parts * HEADER))
end
local known = front ~= ''
if not known then
  known = call('EXISTS', key) == 1 and ignore_foreign(front)
elseif #front < 3 or sub(front, 1, 2) ~= ALL_V1 then
  known = ignore_foreign(front, ALL_V1)
elseif byte(front, 3) ~= parts then
  known = false
end

-- For each part of the stored state: its offset in `front`, and the letter of its algorithm. For a log, also the offset of
-- its ring in the value of the key, and the length of the ring in bytes.
local offset_of, letter_of, ring_of, length_of = {}, {}, {}, {}
if known then
  local offset, has_log = 4, false
  for part = 1, parts do
    local version, letter = byte(front, offset, offset + 1)
    offset_of[part], letter_of[part], has_log = offset, letter, has_log or letter == LOG
    offset = offset + (letter == LOG and HEADER or letter == NONE and 2 or 18)
    if version ~= VERSION or #front < offset - 1 then
      ignore_foreign('1')
    end
  end
  offset_of[parts + 1] = offset
  local ring = offset - 1
  for part = 1, has_log and parts or 0 do
    if letter_of[part] == LOG then
      ring_of[part], length_of[part] = ring, read('>I4', front, offset_of[part] + 26) * ENTRY
      ring = ring + length_of[part]
    end
  end
end

