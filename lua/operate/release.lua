#!lua flags=allow-oom
-- release: asks runners to release prefetched jobs.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, then lane and record id of each job
-- Returns for each job asked, running, notfound, or done if it has no lease; may stop early (each_job)
--- @include globals
--- @include arguments
--- @include flush
--- @include lanes
--- @include job

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local answers = each_job(arguments, bytes_max, lanes, function(job)
  if job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  end
  return job.lease and 'running' or 'done'
end)
flush()
publish_recalls()
return answers
