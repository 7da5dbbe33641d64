#!lua flags=no-writes,allow-oom
-- key_jobs: the first jobs of a key (see includes/gates.lua).
--
-- KEYS  the globals
-- ARGV  gate, most jobs
-- Returns record ids: first of the jobs with a place, then of the line
--- @include globals
--- @include key_lines

local key_lines = new_key_lines()

local gate, rids = ARGV[1], {}
for i, place in ipairs(redis.call('ZRANGEBYLEX', KEY.places, '[' .. gate .. '\31', '(' .. gate .. ' ', 'LIMIT', '0', ARGV[2])) do
  rids[i] = string.sub(place, #gate + 2)
end
for _, line in ipairs(key_lines.lines_of(gate, tostring(ARGV[2] - #rids))) do
  rids[#rids + 1] = key_lines.rid_in(gate, line)
end
return rids
