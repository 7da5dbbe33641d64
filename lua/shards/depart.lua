#!lua flags=allow-oom
-- depart: moves the jobs that shard 0 wants from some lanes into the outbox, with their pasts and logs. They go by
-- priority, and the lanes take turns. It skips paused queues, and leaves damaged entries to the doctor.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); outbox, reserved
-- ARGV  most jobs, most bytes; from wants_jobs.lua the time by which jobs count as due, and the three latest due times of
--       each lane, all in one text; lanes
-- Returns { how many were moved, then for each lane the due time of the first job that is left; '' if there is none }
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include member
--- @include lanes
--- @include finish
--- @include name
--- @include job
--- @include logs
--- @include outbox
--- @include reserved
--- @include record_text

local OUTBOX, RESERVED = KEYS[#KEYS - 1], KEYS[#KEYS]
local most = arguments.number()
local bytes = arguments.number()
local due_by = arguments.number()
local latest_times = arguments.text()
local moved = 0

local function depart(job)
  local rid, id, has_id = job.rid, id_of(job), other_name(job) == ''
  -- A generated id has the number of the record, which will be another.
  local record = record_changed(redis.call('HGET', KEY.jobs, rid), { id = id })
  local _, id_end = string.find(record, '^[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*')
  local logs = { [''] = redis.call('HGET', KEY.logs, rid) or nil }
  for _, number in ipairs(logs[''] and logs_read(rid).numbers or {}) do
    logs[':' .. number] = redis.call('HGET', KEY.logs, rid .. ':' .. number) or nil
  end
  local more = cmsgpack.pack(redis.call('HGET', KEY.past, rid), logs)
  post(OUTBOX, 0, has_id and 'M' or 'L', more, record)
  drop_job(rid)
  if has_id then
    hdel(KEY.ids, job.queue .. '/' .. id)
    zadd(RESERVED, digits(ON_ITS_WAY + posted), job.queue .. '/' .. id)
  end
  moved, bytes = moved + 1, bytes - #more - (#record - id_end)
end

local function has_room()
  return moved < most and bytes > 0
end

-- Moves the next wanted job of a lane, from the part `lane.part` on. Returns whether there was one.
local function move_next(lane)
  while lane.part <= 3 do
    -- Suspects come first, as in a claim.
    local part = lane.part == 0 and 4 or lane.part
    local rank = lane.seen[part]
    local member, due = unpack(rank < most and redis.call('ZRANGE', lane[part], rank, rank, 'WITHSCORES') or {})
    if member and tonumber(due) <= lane.latest[part] then
      lane.seen[part] = rank + 1
      local rid = member_parse(member)
      local job = rid and job_load(rid)
      if job and job.readable and not job.leased and job.letter == 'w' and job.member == member and job.part == part
        and job.queue == lane.queue and job.kind == lane.kind then
        zrem(lane[part], member)
        depart(job)
        return true
      end
    else
      lane.part = lane.part + 1
    end
  end
  return false
end

local lanes = lanes_read(arguments)
local turns = {}
local next_time = string.gmatch(latest_times, '%d+')
for _, lane in ipairs(lanes) do
  lane.is_open = redis.call('SISMEMBER', KEY.paused, lane.queue) == 0
  lane.latest = { tonumber(next_time()), tonumber(next_time()), tonumber(next_time()), due_by }
  lane.seen, lane.part = { 0, 0, 0, 0 }, 0
  turns[#turns + 1] = lane.is_open and lane or nil
end
for _, lane in ipairs(turns) do
  turns[#turns + 1] = has_room() and move_next(lane) and lane or nil
end

-- Before the flush, the ranks in `lane.seen` still hold.
local function first_left(lane)
  local first = math.huge
  for part, rank in ipairs(lane.seen) do
    first = math.min(first, tonumber(redis.call('ZRANGE', lane[part], rank, rank, 'WITHSCORES')[2]) or first)
  end
  return first < math.huge and digits(first)
end

local reply = { moved }
for n, lane in ipairs(lanes) do
  reply[n + 1] = lane.is_open and first_left(lane) or ''
end
if moved > 0 then
  flush()
end
return reply
