#!lua flags=allow-oom
-- reschedule: changes the due time of a waiting job, which keeps its place in the order. '+0' postpones no job.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, due time ('+<ms>' from now or '@<ms since 1970>'), then lane and
--       record id of each job
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
-- Errors HOURHAND_INVALID: more than 100 years ahead
--- @include globals
--- @include arguments
--- @include flush
--- @include lanes
--- @include rescheduling

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local message, due_text = arguments.texts(2)
local due = due_read(due_text)

local answers = each_job(arguments, bytes_max, lanes, function(job, lane)
  job.past.marks.rescheduled_directly_us = NOW_US
  return reschedule(job, lane, due_text == '+0' and math.min(due, job.due) or due, message)
end)
flush()
publish_heads()
publish_recalls()
return answers
