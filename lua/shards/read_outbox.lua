#!lua flags=allow-oom
-- read_outbox: removes entries that have arrived, and returns the next ones (see includes/outbox.lua).
--
-- KEYS  outbox, reserved
-- ARGV  entries and bytes after which it ends as soon as it can; the number after which it begins; then for each entry
--       that has arrived: its number, and `queue/id` if its job has moved with its id, else ''
-- Returns { the number of the newest entry, entry, ... }
--- @include arguments
--- @include clock
--- @include reserved

local OUTBOX, RESERVED = unpack(KEYS)
local most = arguments.number()
local bytes = arguments.number()
local after = arguments.text()

while arguments.remain() do
  local number, field = arguments.texts(2)
  -- Another program may have removed it.
  local entry = redis.call('ZRANGEBYSCORE', OUTBOX, number, number)[1]
  if entry then
    redis.call('ZREM', OUTBOX, entry)
    if field ~= '' then
      redis.call('ZADD', RESERVED, digits(NOW_MS + RESERVED_MS), field)
    end
  end
end
end_reservations(RESERVED, #ARGV)

local reply = { string.match(redis.call('ZRANGE', OUTBOX, '-1', '-1')[1] or '0', '^%d*') }
for rank = redis.call('ZCOUNT', OUTBOX, '-inf', after), redis.call('ZCARD', OUTBOX) - 1 do
  local entry = redis.call('ZRANGE', OUTBOX, rank, rank)[1]
  if (#reply > most or bytes <= 0) and string.find(entry, '^%d+ %d+ %u') then
    break
  end
  reply[#reply + 1], bytes = entry, bytes - #entry
end
return reply
