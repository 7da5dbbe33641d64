#!lua flags=no-writes,allow-oom
-- kept_ids: finds ids that finished jobs still have.
--
-- KEYS  the globals
-- ARGV  id, the record id in it or '' (see includes/name.lua), then queues
-- Returns for each queue: state of the job, or '' when it has not ended or the id is free; due_ms; until when it
--       has the id, in ms since 1970; 1 when its record is kept else 0
--- @include globals
--- @include record
--- @include ids
--- @include name

local id, rid = ARGV[1], ARGV[2]
local text = rid ~= '' and redis.call('HGET', KEY.jobs, rid)
local numbered = text and record_parse(rid, text)
local reply = {}
for i = 3, #ARGV do
  local value = redis.call('HGET', KEY.ids, ARGV[i] .. '/' .. id)
  if not value and numbered and numbered.queue == ARGV[i] and is_called(numbered, id) then
    value = rid
  end
  local owner, n = value and owner_of(value), #reply
  if owner and owner.state then
    reply[n + 1], reply[n + 2], reply[n + 3], reply[n + 4] = owner.state, owner.due, owner.forget, owner.rid and 1 or 0
  else
    reply[n + 1], reply[n + 2], reply[n + 3], reply[n + 4] = '', '0', '0', 0
  end
end
return reply
