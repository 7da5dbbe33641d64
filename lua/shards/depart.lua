#!lua flags=allow-oom
-- depart: moves the first waiting jobs of some lanes into the outbox, for shard 0, with their pasts and logs. It skips paused
-- queues, and leaves damaged entries to the doctor.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); outbox, reserved
-- ARGV  most jobs, most bytes; lanes
-- Returns { how many were moved, 1 if there may be more else 0 }
--- @include globals
--- @include clock
--- @include stage
--- @include lease
--- @include member
--- @include lanes
--- @include finish
--- @include name
--- @include job
--- @include logs
--- @include outbox
--- @include reserved

local OUTBOX, RESERVED = KEYS[#KEYS - 1], KEYS[#KEYS]
local most, bytes, moved = tonumber(ARGV[1]), tonumber(ARGV[2]), 0

local function depart(job)
  local rid, id, has_id = job.rid, id_of(job), other_name(job) == ''
  -- A generated id has the number of the record, which will be another.
  local before, after = string.match(redis.call('HGET', JOBS, rid), '^([^\31]*\31[^\31]*\31[^\31]*\31)[^\31]*(.*)$')
  local logs = { [''] = redis.call('HGET', LOGS, rid) or nil }
  for _, number in ipairs(logs[''] and logs_read(rid).numbers or {}) do
    logs[':' .. number] = redis.call('HGET', LOGS, rid .. ':' .. number) or nil
  end
  local more = cmsgpack.pack(redis.call('HGET', PAST, rid), logs)
  post(OUTBOX, 0, has_id and 'M' or 'L', more, before .. id .. after)
  hdel(JOBS, rid)
  hdel(PAST, rid)
  drop_logs(rid)
  if has_id then
    hdel(IDS, job.queue .. '/' .. id)
    zadd(RESERVED, digits(ON_ITS_WAY + posted), job.queue .. '/' .. id)
  end
  moved, bytes = moved + 1, bytes - #more - #after
end

local function has_room()
  return moved < most and bytes > 0
end

local lanes = lanes_read(3)
for part = 1, 4 do
  for _, lane in ipairs(lanes) do
    local is_open = has_room() and redis.call('SISMEMBER', PAUSED, lane.queue) == 0
    for _, member in ipairs(is_open and redis.call('ZRANGE', lane[part], 0, most - 1) or {}) do
      local rid = has_room() and member_parse(member)
      local job = rid and job_load(rid)
      if job and job.readable and not job.leased and job.letter == 'w' and job.member == member and job.part == part
        and job.queue == lane.queue and job.kind == lane.kind then
        zrem(lane[part], member)
        depart(job)
      end
    end
  end
end
if moved > 0 then
  flush()
end
return { moved, has_room() and 0 or 1 }
