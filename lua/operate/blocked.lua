#!lua flags=no-writes,allow-oom
-- blocked: which waiting jobs their keys keep from starting (see includes/gates.lua).
--
-- KEYS  the globals
-- ARGV  record ids
-- Returns for each '' when it may start, else `-`, followed by the name of a job that goes before it, if there is one
--- @include globals
--- @include flush
--- @include name

local reply = {}
for i, rid in ipairs(ARGV) do
  local may_start, before = gates().standing(rid)
  local text = before and redis.call('HGET', KEY.jobs, before)
  local job = text and record_parse(before, text)
  local name = job and other_name(job)
  reply[i] = may_start and '' or '-' .. (name == '' and id_of(job) or name or '')
end
return reply
