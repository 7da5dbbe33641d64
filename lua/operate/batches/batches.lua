#!lua flags=no-writes,allow-oom
-- batches: a page of batches, from their fields in KEY.gates.
--
-- KEYS  the globals
-- ARGV  cursor ('g0' at first), about how many batches, prefix, suffix, how many last jobs to name
-- Returns { next cursor ('' at the end), then each batch (see includes/batch_seen.lua) }. A cursor is `g` and that of HSCAN.
--- @include globals
--- @include batch_seen

-- Entries that one call reads.
local SCANNED_MAX = 1000
local after = string.sub(ARGV[1], 2)
local limit, prefix, suffix = tonumber(ARGV[2]), 'b/' .. ARGV[3], ARGV[4]
local reply, scanned = { '' }, 0

-- Adds a batch if `head` is its first field in KEY.gates, so that each batch comes once.
local function add(gate, head)
  if string.sub(gate, 1, #prefix) ~= prefix or string.sub(gate, math.max(#gate - #suffix + 1, 3)) ~= suffix then
    return
  end
  local first = nil
  for i, value in ipairs(batch_fields(gate)) do
    first = first or value and BATCH_FIELDS[i] or nil
  end
  if first == head then
    reply[#reply + 1] = batch_seen(gate, ARGV[5])
  end
end

while #reply <= limit and scanned < SCANNED_MAX do
  local step = redis.call('HSCAN', KEY.gates, after, 'COUNT', ARGV[2])
  for i = 1, #step[2], 2 do
    local head, gate = string.match(step[2][i], '^(%a?%a?)(b/.*)$')
    if gate then
      add(gate, head)
    end
  end
  scanned, after = scanned + 1 + #step[2] / 2, step[1]
  if after == '0' then
    return reply
  end
end
reply[1] = 'g' .. after
return reply
