#!lua flags=no-writes,allow-oom
-- export: everything about some jobs, for another store.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, then lane and record id of each job
-- Returns { now_us, then for each job: record, past, lease, recall, name of the runner with the lease, the end of
--       a finished job in ms, progress (see lua/README.md), its name if that is not its id (see includes/name.lua), each ''
--       where there is none, { attempt, log, ... }, and the letters of `places_of` }.
--       It stops after the job with which the reply exceeds bytes_max, so it may answer for fewer jobs.
--- @include globals
--- @include arguments
--- @include clock
--- @include record
--- @include lanes
--- @include finish
--- @include job
--- @include name

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)

local function logs_of(rid)
  local logs = {}
  local attempts, progress = string.match(redis.call('HGET', KEY.logs, rid) or '', '^([^\n]*)\n?(.*)$')
  for attempt in string.gmatch(attempts, '%d+') do
    local text = redis.call('HGET', KEY.logs, rid .. ':' .. attempt)
    if text then
      logs[#logs + 1], logs[#logs + 2] = attempt, text
    end
  end
  return logs, progress
end

local function ended(rid, lane)
  local job = lane and job_load(rid)
  local part = job and DONE[job.letter]
  local member = part and done_member(job.past, rid, job.id)
  return part and redis.call('ZSCORE', lane[part], member) or ''
end

-- m for a member of a batch, h for a dead letter that holds its ordering key, f for a job that goes first in its key.
local function places_of(record)
  local letters = redis.call('HEXISTS', KEY.members, record.rid) == 1 and 'm' or ''
  local job = string.sub(record.kind, -2) == KEYED and job_load(record.rid)
  if job and DONE[job.letter] then
    return letters .. (job.letter == 'd' and redis.call('HEXISTS', KEY.holds, job.rid) == 1 and 'h' or '')
  end
  return letters .. (job and gates().is_first(job) and 'f' or '')
end

local reply, bytes = { NOW_US }, 0
while arguments.remain() do
  local lane = lanes[arguments.number()]
  local rid = arguments.text()
  local n = #reply
  local lease = redis.call('HGET', KEY.running, rid) or ''
  local logs, progress = logs_of(rid)
  local session = lease ~= '' and redis.call('HGET', KEY.sessions, string.match(lease, '^%S*'))
  reply[n + 1] = redis.call('HGET', KEY.jobs, rid) or ''
  reply[n + 2] = redis.call('HGET', KEY.past, rid) or ''
  reply[n + 3] = lease
  reply[n + 4] = redis.call('HGET', KEY.recalls, rid) or ''
  reply[n + 5] = session and string.match(session, '^[^\31]*\31([^\31]*)') or ''
  reply[n + 6] = ended(rid, lane)
  reply[n + 7] = progress
  local job = record_parse(rid, reply[n + 1])
  reply[n + 8] = job and other_name(job) or ''
  reply[n + 9] = logs
  reply[n + 10] = job and places_of(job) or ''
  bytes = bytes + #reply[n + 1] + #reply[n + 2]
  for _, part in ipairs(logs) do
    bytes = bytes + #part
  end
  if bytes > bytes_max then
    break
  end
end
return reply
