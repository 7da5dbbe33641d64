#!lua flags=allow-oom
-- requeue: makes finished jobs new, and scheduled ones due now (see includes/requeue.lua).
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, which jobs (empty for all, `not_completed`, or the time by which
--       they must have died), then lane and record id of each job
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
--- @include globals
--- @include arguments
--- @include clock
--- @include lanes
--- @include ended
--- @include job
--- @include requeue

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local message = arguments.text()
local which = arguments.text()
local dead_until = tonumber(which)

local answers = each_job(arguments, bytes_max, lanes, function(job, lane)
  if dead_until and not has_died(job, lane, dead_until) or which == 'not_completed' and job.letter == 'c' then
    return job_state(job)
  elseif job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  elseif job.lease or (job.letter == 'w' and job.due <= NOW_MS) then
    return job_state(job)
  end
  requeue(job, lane, message)
  return 'done'
end)
flush_requeued()
publish_recalls()
return answers
