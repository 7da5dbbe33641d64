#!lua flags=allow-oom
-- prune_journals: removes journals that are too old, or whose jobs are gone. A job leaves its journals behind if a user
-- who may not use journals removes it.
--
-- KEYS  the journals, their index, the records
-- ARGV  how long a journal is kept in ms, how many to look at, the place of the first, counted from 1
-- Returns the place where the next call goes on; 0 at the end
--- @include clock

local JOURNALS, BY_AGE, JOBS = KEYS[1], KEYS[2], KEYS[3]
local kept, step, first = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]) - 1
local names = redis.call('ZRANGE', BY_AGE, first, first + step - 1, 'WITHSCORES')
local gone = {}
for i = 1, #names, 2 do
  local is_old = tonumber(names[i + 1]) <= NOW_MS - kept
  if is_old or redis.call('HEXISTS', JOBS, string.match(names[i], '^[^:]*')) == 0 then
    gone[#gone + 1] = names[i]
  end
end
if #gone > 0 then
  redis.call('HDEL', JOURNALS, unpack(gone))
  redis.call('ZREM', BY_AGE, unpack(gone))
end
return #names < 2 * step and 0 or first + step - #gone + 1
