-- Keeps a job from overtaking an earlier job of its id (rule 13). runner/crates/sqlite/src/work/claim.rs has the same rule.
--- @include clock
--- @include stage
--- @include member
--- @include past
--- @include holders

-- Whether `job` takes the place of an earlier job of its id that only waits for a retry, and that this claim can't take.
-- `Job::supersedes` in runner/crates/core/src/job/facts/job_methods.rs has the same rule.
local function supersedes(job, earlier, look_ahead_ms)
  local meta = meta_in(earlier.options)
  local has_used_attempt = earlier.letter == 'w' and string.find(earlier.past or '', '^w [1-9]') and earlier.marks.started
  local is_same_kind = string.gsub(earlier.kind, '%.%-$', '') == string.gsub(job.kind, '%.%-$', '')

  return has_used_attempt and earlier.due > NOW_MS + look_ahead_ms and is_same_kind
    and meta_value(meta_in(job.options), 'hourhand.supersedes')
    and meta_value(meta, 'hourhand.id_until') == 'started' and not meta_value(meta, 'hourhand.stepped_us')
end

-- Whether `job` must wait for an earlier job of its id. If not, stages a mark for those that it supersedes, so that a runner
-- cancels them instead of retrying them.
local function must_wait(job, look_ahead_ms)
  local superseded = {}
  for i, rid in ipairs(earlier_jobs(job)) do
    superseded[i] = stored(rid)
    if not supersedes(job, superseded[i], look_ahead_ms) then
      return true
    end
  end

  for _, earlier in ipairs(superseded) do
    local past = past_parse(earlier.past)
    past.marks.superseded = true
    hset(KEY.past, earlier.rid, past_text(past))
  end
  return false
end

-- Stages a later due time in the job's index if an earlier job of its id may still run, and returns whether it did.
local function postpone(index, rid, record, look_ahead_ms)
  local WAIT_MIN_MS = 100
  local WAIT_MAX_MS = 30000

  local job = stored(rid, record)
  if not job or meta_value(meta_in(job.options), 'hourhand.ordering_key')
    or job.marks.started or has_expired(job) or not must_wait(job, look_ahead_ms) then
    return false
  end

  local age_ms = NOW_MS - job.accepted
  local wait_ms = math.floor(age_ms / 10)
  if meta_value(meta_in(job.options), 'hourhand.event') then
    -- Events are delivered quickly, so an event waits until about its turn, however old it is.
    local earlier = earlier_jobs(job)
    wait_ms = math.max(stored(earlier[1]).due - NOW_MS, 0) + #earlier * WAIT_MIN_MS
  end
  wait_ms = math.min(math.max(wait_ms, WAIT_MIN_MS), WAIT_MAX_MS)

  local past = job.past and past_parse(job.past) or past_fresh(0, 0, '', rid)
  past.due = digits(NOW_MS + look_ahead_ms + wait_ms)
  if past.marks.postponed_to_us ~= digits(job.due) .. '000' then
    past.marks.postponed_from_us = digits(job.due) .. '000'
  end
  past.marks.postponed_to_us = past.due .. '000'

  hset(KEY.past, rid, past_text(past))
  zadd(index, past.due, member_long(past.order, rid, past.attempt, past.crashes))
  return true
end
