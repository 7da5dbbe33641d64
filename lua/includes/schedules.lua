-- Changes schedules, each in one step with its waiting jobs: change_schedules.lua, and withdraw_schedules.lua for changes
-- that bring no jobs, which a full Redis takes too.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); the schedules; those that want to be looked after
-- ARGV  lanes; the most schedules; then for each change:
--       name, its version ('0' for a new one), when it wants to be looked after ('' for never), its record ('' to delete
--       it), the time from which on it is too late ('' for none);
--       count of jobs to delete, and lane and id of each;
--       count of jobs to enqueue, and for each: lane, priority (1 to 3), id, due_ms, the record up to the id, the record
--       from after the times on (see lua/README.md)
-- Returns for each change done, stale (another version, or too late) or held (a runner has prefetched one of its jobs, and
--       is asked to release it); or full, when there would be too many schedules. Then nothing is written.
--
-- lua/README.md describes the keys of schedules.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include record
--- @include lanes
--- @include waiting
--- @include finish
--- @include job
--- @include base36
--- @include order
--- @include record_text

local SCHEDULES, DUE = KEYS[#KEYS - 1], KEYS[#KEYS]
local lanes, by_name = lanes_read(arguments)
local most = arguments.number()
local added = 0
local sequence = sequence_read()
expect('hash', SCHEDULES)
expect('zset', DUE)
-- Foreign data under this must show before the first write.
redis.call('SCARD', KEY.lanes)

-- A job of this lane, or of its lane for keys, that has not started. It may be prefetched.
local function not_started(lane, id)
  local rid = entry_record(redis.call('HGET', KEY.ids, lane.queue .. '/' .. id))
  local job = rid and job_load(rid)
  if not job or job.queue ~= lane.queue or (job.kind ~= lane.kind and job.kind ~= lane.kind .. KEYED) then
    return nil
  end
  return (job.letter == 'w' or job_is_held(job)) and not job.past.marks.started and job or nil
end

-- Stages a new job, unless one that has not ended has its id. `gone` has the records that this change deletes.
local function add(new, gone)
  local lane, id, due = new.lane, new.id, new.due
  local field = lane.queue .. '/' .. id
  local owner = entry_record(redis.call('HGET', KEY.ids, field))
  if owner and not gone[owner] and redis.call('HEXISTS', KEY.jobs, owner) == 1 and not ended(owner) then
    return
  end
  sequence = sequence + 1
  local rid = order_of(sequence)
  local options, payload_at = string.match(new.after_times, '^\31([^\31]*)\31()')
  local payload = string.sub(new.after_times, payload_at)
  local record = record_text(new.before_id, id, base36(NOW_MS), base36(due - NOW_MS), options, payload)
  hset(KEY.jobs, rid, record)
  hset(KEY.ids, field, rid)
  hincr(KEY.totals, lane.queue .. ':enqueued', 1)
  wait_in(lane[new.part], lane.name, digits(due), new_member(rid, due, NOW_MS))
end

local function schedule_write(name, version, wake, record)
  hset(SCHEDULES, name, digits(version) .. ' ' .. (wake == '' and '-' or wake) .. ' ' .. record)
end

local function read_deletion()
  local lane = lanes[arguments.number()]
  return { lane = lane, id = arguments.text() }
end

local function read_new_job()
  local lane = lanes[arguments.number()]
  local part, id, due, before_id, after_times = arguments.texts(5)
  return { lane = lane, part = tonumber(part), id = id, due = math.max(tonumber(due), 1), before_id = before_id, after_times = after_times }
end

local answers = {}
while arguments.remain() do
  local name, version, wake, record = arguments.texts(4)
  local is_late = NOW_MS >= (arguments.number() or math.huge)
  local deletions = arguments.list(read_deletion)
  local new_jobs = arguments.list(read_new_job)

  local known = string.match(redis.call('HGET', SCHEDULES, name) or '', '^(%d+) ') or '0'
  local answer = known == version and not is_late and 'done' or 'stale'
  local gone, doomed = {}, {}
  for _, deletion in ipairs(deletions) do
    local job = answer ~= 'stale' and not_started(deletion.lane, deletion.id)
    if job and job.lease then
      job_recall(job, 'r')
      answer = 'held'
    elseif job then
      local lane = by_name[job.queue .. ':' .. job.kind]
      doomed[#doomed + 1], gone[job.rid] = { job, lane }, true
    end
  end

  if answer == 'done' then
    for _, entry in ipairs(doomed) do
      local job, lane = entry[1], entry[2]
      zrem(lane[job.part], job.member)
      drop_job(job.rid)
      drop_id(job.queue, job.id, job.rid)
    end
    for _, new in ipairs(new_jobs) do
      add(new, gone)
    end
    zrem(DUE, name)
    if record == '' then
      hdel(SCHEDULES, name)
      added = added - (known == '0' and 0 or 1)
    else
      sequence = sequence + 1
      schedule_write(name, sequence, wake, record)
      added = added + (known == '0' and 1 or 0)
      if wake ~= '' then
        zadd(DUE, wake, name)
      end
    end
  end
  answers[#answers + 1] = answer
end
if added > 0 and redis.call('HLEN', SCHEDULES) + added > most then
  return { 'full' }
end
flush()
sequence_write(sequence)
local first = redis.call('ZRANGE', DUE, '0', '0', 'WITHSCORES')[2]
redis.call('HSET', KEY.meta, 'schedules_ms', first and digits(tonumber(first)) or '')
publish_heads()
publish_recalls()
return answers
