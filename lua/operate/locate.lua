#!lua flags=no-writes,allow-oom
-- locate: finds jobs by queue and name.
--
-- KEYS  the globals
-- ARGV  bytes_max, then queue, name, and the record id in the name or '' (see includes/name.lua) for each
-- Returns for each: record id or '', kind or ''. It stops once it has read bytes_max of records, so it may answer
--       for fewer jobs.
--- @include globals
--- @include arguments
--- @include record
--- @include name

local bytes_max = arguments.number()
local reply = {}
local bytes = 0
while arguments.remain() and bytes <= bytes_max do
  local rid = rid_named(arguments.texts(3))
  local record = rid and redis.call('HGET', KEY.jobs, rid) or ''
  local job = record_parse(rid, record)
  bytes = bytes + #record
  table.insert(reply, job and job.rid or '')
  table.insert(reply, job and job.kind or '')
end
return reply
