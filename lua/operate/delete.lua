#!lua flags=allow-oom
-- delete: deletes jobs without a lease, with their logs and journals. A finished job's id is remembered, as after a removal by
-- retention. The id of any other job is free.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the time by which jobs must have died (empty for jobs in any state), then lane and
--       record id of each job
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
--- @include globals
--- @include arguments
--- @include flush
--- @include lanes
--- @include ended
--- @include job

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local dead_until = arguments.number()

local answers = each_job(arguments, bytes_max, lanes, function(job, lane)
  if dead_until and not has_died(job, lane, dead_until) then
    return job_state(job)
  elseif job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  elseif job.lease then
    return 'running'
  end
  if job.letter == 'w' then
    zrem(lane[job.part], job.member)
    drop_job(job.rid)
    drop_id(job.queue, job.id, job.rid)
    return 'done'
  end
  local member = done_member(job.past, job.rid, job.id)
  drop_done(lane, job.letter, member, done_parse(member))
  return 'done'
end)
flush()
publish_recalls()
return answers
