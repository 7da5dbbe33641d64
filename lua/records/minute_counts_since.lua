#!lua flags=no-writes,allow-oom
-- minute_counts_since: reads the counts of runs.
--
-- KEYS  those of some minutes in a row
-- Returns the store's current minute, then the text of each minute, or ''. It may end early: after 256 KiB.
--- @include clock

local BYTES_MAX = 262144
local reply, bytes = { digits(math.floor(NOW_MS / 60000)) }, 0
for _, key in ipairs(KEYS) do
  local text = redis.call('GET', key) or ''
  reply[#reply + 1] = text
  bytes = bytes + #text
  if bytes > BYTES_MAX then
    break
  end
end
return reply
