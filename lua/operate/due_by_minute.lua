#!lua flags=no-writes,allow-oom
-- due_by_minute: counts the waiting jobs that fall due in each minute after a time.
--
-- KEYS  due indexes
-- ARGV  after_ms, minutes
-- Returns the number of jobs for each minute. A minute includes its end, but not its start.
local MINUTE_MS = 60000
local after_ms, minutes = tonumber(ARGV[1]), tonumber(ARGV[2])

local function count_due(index, from_minute, until_minute)
  local from = string.format('(%.0f', after_ms + from_minute * MINUTE_MS)
  return redis.call('ZCOUNT', index, from, string.format('%.0f', after_ms + until_minute * MINUTE_MS))
end

local counts = {}
for minute = 1, minutes do
  counts[minute] = 0
end

for _, index in ipairs(KEYS) do
  local uncounted = count_due(index, 0, minutes)
  local minute = 0
  while uncounted > 0 do
    minute = minute + 1
    local jobs = count_due(index, minute - 1, minute)
    counts[minute] = counts[minute] + jobs
    uncounted = uncounted - jobs
  end
end
return counts
