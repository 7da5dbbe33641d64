#!lua flags=no-writes,allow-oom
-- keys: what operators see of some keys (see includes/gates.lua). It stops once it has read `bytes_max` of records, so it may
-- answer for fewer keys.
--
-- KEYS  the globals
-- ARGV  bytes_max, then gates
-- Returns for each { waiting, due, oldest due time or '', and of the job that goes first: name, kind, state, whether it has
--       run, whether the rate keeps it back }, or {} if the key has no job
--- @include globals
--- @include clock
--- @include name
--- @include job
--- @include key_lines
--- @include due_since

local key_lines = new_key_lines()

local function read_line(line)
  return string.match(line, '\31(%d+)$'), string.match(line, '\31' .. string.rep('%d', 16) .. '([%d%.]+)')
end

local bytes = 0
local function seen(gate)
  local from, to = '[' .. gate .. '\31', '(' .. gate .. ' '
  local lines, entry = key_lines.lines_of(gate, '2'), redis.call('HGET', KEY.gates, gate) or ''
  local place = entry == '' and redis.call('ZRANGEBYLEX', KEY.places, from, to, 'LIMIT', '0', '1')[1]
  local rid = place and string.sub(place, #gate + 2) or lines[1] and key_lines.rid_in(gate, lines[1])
  local job = rid and job_load(rid)
  if not job then
    return {}
  end
  bytes = bytes + job.record_bytes
  local due, oldest = redis.call('ZLEXCOUNT', KEY.lines, from, '(' .. gate .. '\31' .. key_lines.rank(NOW_MS + 1)), nil
  local before = redis.call('ZLEXCOUNT', KEY.lines, '-', from) - 1
  local last = before + due
  for n, line in ipairs(lines) do
    if tonumber((read_line(line))) <= NOW_MS then
      oldest = math.min(oldest or math.huge, due_since(KEY.lines, before + n, last, read_line))
    elseif string.sub(line, #gate + 2, #gate + 17) == key_lines.rank(0) then
      -- A job that has run comes first, also before its next attempt is due.
      due = due - 1
    end
  end
  local name, start = other_name(job), tonumber(string.match(entry, '^[^\31]*\31%a(' .. string.rep('%d', 16) .. ')') or '0')
  return { redis.call('ZLEXCOUNT', KEY.lines, from, to), due, oldest and digits(oldest) or '', name ~= '' and name or id_of(job),
    job.kind, job_state(job), job.past.marks.ran and 1 or 0, start > math.max(NOW_MS, job.due) and 1 or 0 }
end

local reply = {}
while ARGV[#reply + 2] and bytes < tonumber(ARGV[1]) do
  reply[#reply + 1] = seen(ARGV[#reply + 2])
end
return reply
