#!lua flags=no-writes,allow-oom
-- held_step: the next ordering keys that have due jobs, and are held by a job without a lease (see includes/gates.lua).
--
-- KEYS  the globals
-- ARGV  what all gates begin with, the gate to begin at, most places to read
-- Returns { the gate to go on at ('' at the end), then the gates that were found }
--- @include globals
--- @include clock

local reply, from = { '' }, ARGV[2]
local function next_entry(key, after)
  return string.match(redis.call('ZRANGEBYLEX', key, '[' .. after, '(' .. ARGV[1] .. '\255', 'LIMIT', '0', '1')[1] or '',
    '^([^\31]+)\31(%d+)')
end

-- KEY.places and KEY.lines take turns, and each skips the keys that only the other has.
for _ = 1, tonumber(ARGV[3]) do
  local gate, rid = next_entry(KEY.places, from)
  local waiting, rank = next_entry(KEY.lines, gate or '\255')
  if not waiting then
    return reply
  end
  if waiting == gate and tonumber(string.sub(rank, 1, 16)) <= NOW_MS and redis.call('HEXISTS', KEY.running, rid) == 0 then
    reply[#reply + 1] = gate
  end
  from = waiting == gate and gate .. ' ' or waiting
end
reply[1] = from
return reply
