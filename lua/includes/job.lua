-- Jobs for an operator's verbs.
--- @include clock
--- @include stage
--- @include lease
--- @include job_load

-- Whether the job has a lease, and has not started.
local function job_is_held(job)
  return job.lease and is_held(job.lease)
end

local STATES = { c = 'completed', x = 'cancelled', d = 'dead', r = 'running' }
local function job_state(job)
  if job_is_held(job) then
    return 'scheduled'
  elseif job.letter == 'w' then
    return job.due <= NOW_MS and 'ready' or 'scheduled'
  end
  return STATES[job.letter]
end

-- Asks the runner that has the job to stop it (c), or to release it if it has not started (r). A later request does not
-- replace a cancel: then it returns false.
local recalled = {}
local function job_recall(job, action)
  local counts = redis.call('HGET', KEY.recalls, job.rid) ~= recall_text(job.lease, 'c')
  if counts then
    hset(KEY.recalls, job.rid, recall_text(job.lease, action))
  end
  recalled[job.lease.session] = true
  return counts
end

-- Call this after `flush`.
local function publish_recalls()
  for session in pairs(recalled) do
    redis.pcall('PUBLISH', KEY.wake, 'recall ' .. session)
  end
end

-- Returns `decide(job, lane)` for each `lane, record id` in the rest of the arguments. It stops once it has read more than
-- `bytes_max` of records, so it may answer for fewer jobs. `read_rid(lane)` can read other arguments for the record id.
local function each_job(arguments, bytes_max, lanes, decide, read_rid)
  local answers, bytes, seen = {}, 0, {}
  while arguments.remain() and bytes <= bytes_max do
    local lane = lanes[arguments.number()]
    local rid = (read_rid or arguments.text)(lane)
    local job = rid and job_load(rid)
    -- A job that has got a key since the caller's lookup is in another lane.
    if job and job.kind ~= lane.kind then
      lane = lane.twin and lane.twin.kind == job.kind and lane.twin
    end

    if not (job and lane) or seen[job.rid] then
      answers[#answers + 1] = job and seen[job.rid] or 'notfound'
    else
      answers[#answers + 1] = decide(job, lane)
      seen[job.rid] = answers[#answers]
      bytes = bytes + job.record_bytes
    end
  end
  return answers
end
