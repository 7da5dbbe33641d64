#!lua flags=no-writes,allow-oom
-- view: everything about some jobs.
--
-- KEYS  the globals
-- ARGV  bytes_max, then record ids
-- Returns { now_ms, then for each job: record, past, lease, name of the runner with the lease, progress (see
--       lua/README.md), its name if that is not its id (see includes/name.lua) }, each '' where there is none. It stops
--       after the job with which the reply exceeds bytes_max, so it may answer for fewer jobs.
--- @include globals
--- @include clock
--- @include record
--- @include name

local reply, bytes = { digits(NOW_MS) }, 0
local bytes_max, logged = tonumber(ARGV[1]), redis.call('HLEN', KEY.logs) > 0
for i = 2, #ARGV do
  local n = #reply
  reply[n + 1] = redis.call('HGET', KEY.jobs, ARGV[i]) or ''
  reply[n + 2] = redis.call('HGET', KEY.past, ARGV[i]) or ''
  local lease = redis.call('HGET', KEY.running, ARGV[i]) or ''
  local session = lease ~= '' and redis.call('HGET', KEY.sessions, string.match(lease, '^%S*'))
  reply[n + 3] = lease
  reply[n + 4] = session and string.match(session, '^[^\31]*\31([^\31]*)') or ''
  reply[n + 5] = logged and string.match(redis.call('HGET', KEY.logs, ARGV[i]) or '', '\n(.*)$') or ''
  local job = record_parse(ARGV[i], reply[n + 1])
  reply[n + 6] = job and other_name(job) or ''
  bytes = bytes + #reply[n + 1] + #reply[n + 2]
  if bytes > bytes_max then
    break
  end
end
return reply
