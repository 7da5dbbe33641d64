#!lua
-- copy_journal: writes a journal from another store. It needs no lease, and counts in the bytes of a finished job.
--
-- KEYS  the globals, seven for each lane (see includes/lanes.lua), the journals, their index
-- ARGV  record id, attempt, the journal's time in ms, the journal; lanes, of which the first is the job's
-- Returns 1, or 0 if there is no such job
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--- @include globals
--- @include arguments
--- @include flush
--- @include lanes
--- @include journals
--- @include ended
--- @include job

local rid, attempt, written, journal = arguments.texts(4)
local lanes = lanes_read(arguments)
local job = job_load(rid)
if not job then
  return 0
end
journal_put(job.rid, attempt, written, journal)
if DONE[job.letter] then
  count_again(job, lanes[1])
  hset(KEY.past, job.rid, past_text(job.past))
  flush()
end
return 1
