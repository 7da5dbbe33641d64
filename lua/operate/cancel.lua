#!lua flags=allow-oom
-- cancel: cancels jobs that have not ended. The runner of a leased job is asked to stop it. Cancelling the job that has
-- an id also cancels the earlier jobs of that id and kind. A job that may have a receipt is left to a runner
-- (includes/cancelling.lua).
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, retention in five arguments, then for each job its lane, its name, and
--       the record id in the name or '' (see includes/name.lua)
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
--- @include globals
--- @include arguments
--- @include lanes
--- @include name
--- @include cancelling

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local message = arguments.text()
local policy = policy_read(arguments)

-- The job that the caller has found may have handed over since, so the name counts.
local function read_rid(lane)
  return rid_named(lane.queue, arguments.texts(2))
end

local cancel = new_canceller(message, policy)
local answers = each_job(arguments, bytes_max, lanes, function(job, lane)
  job.past.marks.cancelled_directly_us = NOW_US
  return cancel(job, lane)
end, read_rid)
finish_counts()
flush()
retain()
publish_heads()
publish_recalls()
return answers
