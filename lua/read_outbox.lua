#!lua flags=allow-oom
-- read_outbox: removes the entries that have arrived, and returns the next ones (see includes/outbox.lua).
--
-- KEYS  outbox, reserved
-- ARGV  entries and bytes after which it ends as soon as it can; the number up to which all have arrived; `queue/id` of
--       those among them that have moved with their ids
-- Returns { the number of the newest entry, entry, ... }
--- @include clock
--- @include reserved

local OUTBOX, RESERVED = unpack(KEYS)
local most, bytes = tonumber(ARGV[1]), tonumber(ARGV[2])

local arrived = redis.call('ZCOUNT', OUTBOX, '-inf', ARGV[3])
if arrived > 0 then
  redis.call('ZREMRANGEBYRANK', OUTBOX, 0, arrived - 1)
  for i = 4, #ARGV do
    redis.call('ZADD', RESERVED, digits(NOW_MS + RESERVED_MS), ARGV[i])
  end
  end_reservations(RESERVED, 2 * #ARGV)
end

local reply = { string.match(redis.call('ZRANGE', OUTBOX, '-1', '-1')[1] or '0', '^%d*') }
while true do
  local entry = redis.call('ZRANGE', OUTBOX, #reply - 1, #reply - 1)[1]
  if not entry or (#reply > most or bytes <= 0) and string.find(entry, '^%d+ %d+ %u') then
    return reply
  end
  reply[#reply + 1], bytes = entry, bytes - #entry
end
