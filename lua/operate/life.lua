#!lua flags=no-writes,allow-oom
-- life: the marks of a job.
--
-- KEYS  the globals without those of gates
-- ARGV  record id
-- Returns { has started, was requeued }, each 1 or 0; nothing if the job is gone
--- @include globals
--- @include marks

if redis.call('HEXISTS', KEY.jobs, ARGV[1]) == 0 then
  return {}
end
local past = redis.call('HGET', KEY.past, ARGV[1])
return { has_started(past) and 1 or 0, was_requeued(past) and 1 or 0 }
