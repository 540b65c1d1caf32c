#!lua flags=no-writes
-- Reads where the table of a segment was built, and identifies the history of this server's data.
--
-- KEYS  1 the origin
-- reply {the origin, the history}; either is empty if it is not known
local function info(section, field)
  local text = redis.acl_check_cmd('INFO') and redis.pcall('INFO', section)
  return type(text) == 'string' and string.match(text, '\n' .. field .. ':(%w+)')
end
-- Some hosted services do not show the replication id.
local history = info('replication', 'master_replid') or info('server', 'run_id')
return { redis.call('GET', KEYS[1]) or '', history or '' }
