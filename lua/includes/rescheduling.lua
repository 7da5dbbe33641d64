-- Changes the due time of a waiting job, which keeps its place in the order.
--- @include clock
--- @include limits
--- @include fail
--- @include stage
--- @include member
--- @include past
--- @include waiting
--- @include job

-- The time that `+<ms>` from now or `@<ms since 1970>` means.
local function due_read(text)
  local sign, ms = string.match(text, '^([+@])(%d+)$')
  local due = sign == '+' and NOW_MS + tonumber(ms) or math.max(tonumber(ms), 1)
  if due > NOW_MS + DELAY_MAX then
    fail('HOURHAND_INVALID', 'due time ' .. digits(due) .. ' ms: expected at most 100 years ahead')
  end
  return due
end

-- Stages the new due time. Answers done, asked, or the state that does not allow it.
local function reschedule(job, lane, due, message)
  if job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  elseif job.letter ~= 'w' then
    return job_state(job)
  end
  zrem(lane[job.part], job.member)
  job.past.due = digits(due)
  past_note(job.past, 'rescheduled', '', '', message)
  job.past.marks.rescheduled_us = NOW_US
  wait_with_past(lane, job.rid, job.priority, job.past)
  return 'done'
end
