-- Keeps a job from overtaking an earlier job of its id (rule 13). runner/crates/sqlite/src/work/claim.rs has the same rule.
--- @include clock
--- @include stage
--- @include member
--- @include past
--- @include holders

-- Stages a later due time in the job's index if an earlier job of its id may still run, and returns whether it did.
local function postpone(index, rid, record, look_ahead_ms)
  local WAIT_MIN_MS = 100
  local WAIT_MAX_MS = 30000

  local job = stored(rid, record)
  if not job or meta_value(meta_in(job.options), 'hourhand.ordering_key')
    or job.marks.started or has_expired(job) or not earlier_jobs(job)[1] then
    return false
  end

  local age_ms = NOW_MS - job.accepted
  local wait_ms = math.min(math.max(math.floor(age_ms / 10), WAIT_MIN_MS), WAIT_MAX_MS)
  local past = job.past and past_parse(job.past) or past_fresh(0, 0, '', rid)
  past.due = digits(NOW_MS + look_ahead_ms + wait_ms)

  hset(KEY.past, rid, past_text(past))
  zadd(index, past.due, member_long(past.order, rid, past.attempt, past.crashes))
  return true
end
