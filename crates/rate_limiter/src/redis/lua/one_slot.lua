-- Decides on the only slot of a named limit; see one_named.lua.
local status, cost, left, reset, delay, state, ttl_micros = rule(5, op, cost, value, 19)
state = state and header .. state
