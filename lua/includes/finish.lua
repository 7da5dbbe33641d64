-- The end of a job: its place among the finished, and retention (rule 14).
--- @include clock
--- @include flush
--- @include metadata
--- @include past
--- @include ids
--- @include done
--- @include trimming

-- What a call adds to one finished index.
local finished = {}
local function finish_batch(lane, state, policy)
  local key = lane[DONE[state]]
  local batch = finished[key]
  if not batch then
    batch = {
      key = key, lane = lane, name = lane.done .. ':' .. state, state = state, added = 0, bytes = 0, ids = 0, dropped = 0,
      age = policy.age or -1, stage = stage(key, 'zset').set,
    }
    finished[key] = batch
  end
  batch.policy = policy
  if (policy.age or -1) ~= batch.age then
    batch.age = 'm'
  end
  return batch
end

-- The policy for a job that says itself how long its id is taken. The runner's settings have that of jobs that it ends.
local function policy_for(rid, policy)
  local record = redis.call('HGET', KEY.jobs, rid) or ''
  local accepted, options = string.match(record, '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31(%w+)\31%w*\31([^\31]*)')
  local said = options and meta_value(meta_in(options), 'hourhand.id_until')
  if not said then
    return policy
  end
  local own = {}
  for name, value in pairs(policy) do
    own[name] = value
  end
  own.forget = digits(math.max(NOW_MS, tonumber(accepted, 36) + (tonumber(said) or 0)))
  return own
end

-- Stages a job's end. `job` has rid, queue, id, record_bytes; `past` its attempt, max and so on; `policy` age, count,
-- bytes, memory_age, memory_bytes. Returns false when the job is not kept at all.
local function finish(lane, job, past, state, policy)
  past.state, past.expire, past.forget = state, policy.expire, policy.forget
  past.marks.cancelling, past.marks.dying = nil, nil
  if state == 'x' then
    past.marks.cancelled_us = NOW_US
  elseif state == 'd' then
    past.marks.dead_us = NOW_US
  end
  local batch = finish_batch(lane, state, policy)
  if policy.nothing and not is_spared(lane, state, job.rid) then
    pending.ending[job.rid] = state
    if state == 'd' then
      batch.dropped = batch.dropped + 1
    end
    drop_job(job.rid)
    batch.ids = batch.ids + drop_id(job.queue, job.id, job.rid, state, past.due, past.forget, past.marks)
    return false
  end
  local bytes, attached = job_bytes(job, past)
  -- A job that is over the limit by itself would push out all others, and then itself.
  if attached > 0 and bytes > (policy.bytes or math.huge) then
    drop_logs(job.rid)
    bytes = bytes - attached
  end
  past.bytes = bytes
  batch.added, batch.bytes = batch.added + 1, batch.bytes + past.bytes
  zadd(batch.key, NOW_TEXT, done_member(past, job.rid, job.id))
  hset(KEY.past, job.rid, past_text(past))
  return true
end

-- Call this before `flush`, once all jobs are finished.
local function finish_counts()
  for _, batch in pairs(finished) do
    if batch.bytes > 0 then
      hincr(KEY.sizes, batch.name, batch.bytes)
    end
    count_dropped(batch)
  end
end

-- Call this after `flush`. It applies the limits of the changed finished indexes and of remembered ids.
local function retain()
  trim_finished(finished)

  local remembered, memory_bytes = 0, math.huge
  for _, batch in pairs(finished) do
    remembered = remembered + batch.ids
    memory_bytes = math.min(memory_bytes, batch.policy.memory_bytes)
  end
  flush()
  if remembered > 0 then
    trim_memory(memory_bytes, remembered)
    flush()
  end
  finished = {}
end

-- Reads a policy of five arguments. An empty one is no limit.
local function policy_read(arguments)
  local age, count, bytes, memory_age, memory_bytes = arguments.texts(5)
  local policy = {
    age = tonumber(age), count = tonumber(count), bytes = tonumber(bytes),
    memory_age = tonumber(memory_age), memory_bytes = tonumber(memory_bytes),
  }
  policy.nothing = policy.age == 0 or policy.count == 0 or policy.bytes == 0
  policy.expire = policy.age and digits(NOW_MS + policy.age) or '9000000000000000'
  policy.forget = digits(NOW_MS + policy.memory_age)
  return policy
end
