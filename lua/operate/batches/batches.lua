#!lua flags=no-writes,allow-oom
-- batches: a page of batches. It walks KEY.gates, and then KEY.places for batches that have no field in KEY.gates. Only
-- earlier versions wrote those. A list by suffix leaves them out, because its cursor must show no other name.
--
-- KEYS  the globals
-- ARGV  cursor ('g0' at first), about how many batches, prefix, suffix, how many last jobs to name
-- Returns { next cursor ('' at the end), then each batch (see includes/batch_seen.lua) }. A cursor is `g` and that of
--       HSCAN, or `p` and the last name.
--- @include globals
--- @include batch_seen

-- Entries that one call reads.
local SCANNED_MAX = 1000
local phase, after = string.sub(ARGV[1], 1, 1), string.sub(ARGV[1], 2)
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
  if phase == 'g' then
    local step = redis.call('HSCAN', KEY.gates, after, 'COUNT', ARGV[2])
    for i = 1, #step[2], 2 do
      local head, gate = string.match(step[2][i], '^(%a?%a?)(b/.*)$')
      if gate then
        add(gate, head)
      end
    end
    scanned, after = scanned + 1 + #step[2] / 2, step[1]
    if after == '0' and suffix ~= '' then
      return reply
    elseif after == '0' then
      phase, after = 'p', ''
    end
  else
    local place = redis.call('ZRANGEBYLEX', KEY.places, '[b/' .. after .. ' ', '(b0', 'LIMIT', '0', '1')[1]
    if not place then
      return reply
    end
    scanned, after = scanned + 2, string.match(place, '^b/([^\31]*)')
    add('b/' .. after, nil)
  end
end
reply[1] = phase .. after
return reply
