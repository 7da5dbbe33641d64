-- Keeps a job from overtaking an earlier job of its id (rule 13). runner/crates/sqlite/src/work/claim.rs has the same rule.
--- @include clock
--- @include stage
--- @include member
--- @include past
--- @include holders

-- Whether `job` must wait for an earlier job of its id. A debounce need not for one that only waits for a retry: the runner cancels
-- that one instead. `Job::supersedes` in runner/crates/core/src/job/facts/job_methods.rs has the same rule.
local function must_wait(job)
  local is_debounce = meta_value(meta_in(job.options), 'hourhand.supersedes')
  for _, rid in ipairs(earlier_jobs(job)) do
    local earlier = stored(rid)
    local meta = meta_in(earlier.options)
    local waits_for_retry = earlier.letter == 'w' and string.find(earlier.past or '', '^w [1-9]') and earlier.marks.started
    local is_superseded = is_debounce and waits_for_retry and meta_value(meta, 'hourhand.id_until') == 'started'
      and not meta_value(meta, 'hourhand.stepped_us') and string.gsub(earlier.kind, '%.%-$', '') == string.gsub(job.kind, '%.%-$', '')
    if not is_superseded then
      return true
    end
  end
  return false
end

-- Stages a later due time in the job's index if an earlier job of its id may still run, and returns whether it did.
local function postpone(index, rid, record, look_ahead_ms)
  local WAIT_MIN_MS = 100
  local WAIT_MAX_MS = 30000

  local job = stored(rid, record)
  if not job or meta_value(meta_in(job.options), 'hourhand.ordering_key')
    or job.marks.started or has_expired(job) or not must_wait(job) then
    return false
  end

  local age_ms = NOW_MS - job.accepted
  local wait_ms = math.min(math.max(math.floor(age_ms / 10), WAIT_MIN_MS), WAIT_MAX_MS)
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
