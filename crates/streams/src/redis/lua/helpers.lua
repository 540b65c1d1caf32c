-- Functions that are put in front of trim.lua, reclaim.lua and create.lua.

-- The parts of an id have up to 64 bits, and a Lua number is exact only up to 53. So they are compared as digits.
local function is_less(digits, other)
    return #digits < #other or #digits == #other and digits < other
end
local function is_before(id, other)
    local time, number = string.match(id, '^(%d+)-(%d+)$')
    local other_time, other_number = string.match(other, '^(%d+)-(%d+)$')
    return is_less(time, other_time) or time == other_time and is_less(number, other_number)
end

-- The value of a field in a reply to XINFO.
local function field(fields, name)
    for i = 1, #fields, 2 do
        if fields[i] == name then
            return fields[i + 1]
        end
    end
end

