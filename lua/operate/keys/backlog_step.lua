#!lua flags=no-writes,allow-oom
-- backlog_step: the next keys with waiting jobs (see includes/gates.lua).
--
-- KEYS  the globals
-- ARGV  what the gates of limit keys begin with, the same for ordering keys, where to begin, most keys to read, how many
--       samples all steps should take ('' for every key)
-- Returns { where to go on ('' at the end), stride, then each gate and its due jobs }
--- @include globals
--- @include clock
--- @include key_lines

local key_lines = new_key_lines()

local reply, from = { '', 1 }, ARGV[3]
local function before(text)
  return redis.call('ZLEXCOUNT', KEY.lines, '-', '(' .. text)
end
-- The positions of both sorts of keys in KEY.lines.
local ranges, jobs = {}, 0
for i = 1, 2 do
  ranges[i] = { first = before(ARGV[i]), after = before(ARGV[i] .. '\255') }
  jobs = jobs + ranges[i].after - ranges[i].first
end
local stride = math.max(math.ceil(jobs / (tonumber(ARGV[5]) or math.huge)), 1)
reply[2] = stride

local left, at, after_now = tonumber(ARGV[4]), before(from), '\31' .. key_lines.rank(NOW_MS + 1)
for _, range in ipairs(ranges) do
  at = math.max(at, range.first)
  while at + stride <= range.after do
    if left == 0 then
      reply[1] = from
      return reply
    end
    local index = digits(at + stride - 1)
    local line = redis.call('ZRANGE', KEY.lines, index, index)[1]
    local gate = string.match(line, '^[^\31]*')
    -- A job without a key may have a gate of its own.
    if string.sub(gate, -16) ~= '/~' .. key_lines.rid_in(gate, line) then
      reply[#reply + 1] = gate
      reply[#reply + 1] = redis.call('ZLEXCOUNT', KEY.lines, '[' .. gate .. '\31', '(' .. gate .. after_now)
    end
    from, left = gate .. ' ', left - 1
    at = before(from)
  end
end
return reply
