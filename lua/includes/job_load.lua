-- Reads all that the store has of one job.
--- @include lease
--- @include member
--- @include record
--- @include past

-- Loads a job: its record, past and lease, and its place.
local function job_load(rid)
  local text = redis.call('HGET', KEY.jobs, rid)
  local job = text and record_parse(rid, text)
  if not job then
    return nil
  end
  job.record = text
  job.record_bytes = #text
  local past, lease = redis.call('HGET', KEY.past, rid), redis.call('HGET', KEY.running, rid)
  job.past = past and past_parse(past)
  job.lease = lease and lease_parse(rid, lease)
  -- A lease or a past may exist and be damaged.
  job.leased, job.readable = lease and true or false, not past or job.past ~= nil
  job.letter = job.lease and 'r' or job.past and job.past.state or 'w'
  job.due = job.lease and tonumber(job.lease.due) or job.past and tonumber(job.past.due) or job.enqueued + job.delay
  job.member, job.part = rid, part_of(job.priority, 0)
  if job.past then
    job.member = member_long(job.past.order, rid, job.past.attempt, job.past.crashes)
    job.part = part_of(job.priority, job.past.crashes)
  else
    job.past = past_fresh(tonumber(job.max) or 0, 0, digits(job.due), rid)
  end
  return job
end
