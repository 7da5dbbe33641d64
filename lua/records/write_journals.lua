#!lua
-- write_journals: writes the journals of attempts, if their leases are still held. Copies from another store need none.
--
-- KEYS  the globals, the journals, their index
-- ARGV  for each: record id, session, token, attempt, the time in ms of a copy or '', the journal
-- Returns a string with one letter for each: D done, S stale
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--
-- A journal is in the hash under `record id:attempt`, as its time in ms, a line break and the journal. The index has
-- its name by that time.
--- @include globals
--- @include clock
--- @include lease

local JOURNALS, BY_AGE = KEYS[GLOBALS + 1], KEYS[GLOBALS + 2]
local PER_JOURNAL = 6
local answers = {}

local function may_write(rid, session, token, copied)
  if copied ~= '' then
    return redis.call('HEXISTS', JOBS, rid) == 1
  end
  local text = redis.call('HGET', RUNNING, rid)
  local lease = text and lease_parse(rid, text)
  return lease and lease.session == session and lease.token == token
end

for i = 1, #ARGV, PER_JOURNAL do
  local copied = ARGV[i + 4]
  if may_write(ARGV[i], ARGV[i + 1], ARGV[i + 2], copied) then
    local name, written = ARGV[i] .. ':' .. ARGV[i + 3], copied ~= '' and copied or NOW_TEXT
    redis.call('HSET', JOURNALS, name, written .. '\n' .. ARGV[i + 5])
    redis.call('ZADD', BY_AGE, written, name)
    answers[#answers + 1] = 'D'
  else
    answers[#answers + 1] = 'S'
  end
end
return table.concat(answers)
