-- Postpones the expiry of content that was read, at most to the time at which it becomes stale.
--
-- ARGV  2 the time that the content may stay unread, in milliseconds
local end_at = math.min(valid_until, now + ARGV[2])
if has_content and end_at > expires_at then
  call('SETRANGE', key, 24, write('>I8', end_at))
  call('PEXPIRE', key, max(end_at, leased_until) - now + extra_ttl)
end
return 0
