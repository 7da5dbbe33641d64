-- For verbs on a job that has ended, as job_load returns it.
--- @include stage
--- @include done

-- Whether a job was a dead letter at `until_ms`, and still is.
local function has_died(job, lane, until_ms)
  if job.letter ~= 'd' then
    return false
  end
  local member = done_member(job.past, job.rid, job.id)
  local ended = redis.call('ZSCORE', lane[DONE.d], member)
  return ended and tonumber(ended) <= until_ms
end

-- Stages the new size of a finished job that has changed. The caller writes its past.
local function count_again(job, lane)
  local past = job.past
  local member, bytes = done_member(past, job.rid, job.id), past.bytes
  local index = lane[DONE[job.letter]]
  local ended = redis.call('ZSCORE', index, member)
  if ended then
    past.bytes = job_bytes(job, past)
    zrem(index, member)
    zadd(index, ended, done_member(past, job.rid, job.id))
    hincr(KEY.sizes, lane.done .. ':' .. job.letter, past.bytes - bytes)
  end
end
