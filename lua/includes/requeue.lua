-- Requeues jobs. Attempts and crashes are reset, progress is removed, and the job gets a new place in the order. Its id,
-- history and logs stay; later logs follow them.
--- @include clock
--- @include flush
--- @include metadata
--- @include member
--- @include past
--- @include holders
--- @include done
--- @include waiting
--- @include logs
--- @include order

local sequence, rejoining = nil, {}
-- The time of each requeued job's last completion goes into its metadata: see runner/crates/core/src/job/facts.rs.
local META_COMPLETED, completions = 'hourhand.completed_us', {}

-- Writes a changed record. It can't be staged, because `flush` takes a staged record for a new job, which joins its batch.
local function record_rewrite(rid, record)
  redis.call('HSET', KEY.jobs, rid, record)
  note_record_bytes(#record)
end

-- The time for the metadata of a job that is being requeued; nil if the job has it already.
local function completion_of(job)
  local stored = tonumber(meta_value(meta_in(job.options), META_COMPLETED) or '')
  local last = tonumber(job.past.marks.completed_us or '0')
  if job.letter == 'c' and last <= (stored or 0) then
    return NOW_US
  end
  return last > (stored or -1) and digits(last) or nil
end

-- Stages the requeue of a finished or scheduled job.
local function requeue(job, lane, message)
  local past = job.past
  if job.letter == 'w' then
    zrem(lane[job.part], job.member)
  else
    local member = done_member(past, job.rid, job.id)
    zrem(lane[DONE[job.letter]], member)
    hincr(KEY.sizes, lane.done .. ':' .. job.letter, -past.bytes)
  end
  rejoining[#rejoining + 1] = DONE[job.letter] and meta_value(meta_in(job.options), 'hourhand.batch') and job or nil
  completions[job.rid] = completion_of(job)
  sequence = (sequence or sequence_read()) + 1
  past.state, past.attempt, past.crashes, past.result = 'w', 0, 0, ''
  past.due, past.order = digits(NOW_MS), order_of(sequence)
  past.bytes, past.expire, past.forget = 0, '0', '0'
  past_note(past, 'requeued', '', '', message)
  -- JobMarks::record_requeue in runner/crates/core/src/job/marks.rs has the same rule.
  marks_apply(past.marks, 'retried,cancelled_by_copy=0,cancelling=0,dying=0,superseded=0,retrying_since_us=0')
  marks_apply(past.marks, 'free_failures=0,may_have_run=0,may_have_run_again=0,rejections=0')
  past.marks.requeued_us = NOW_US
  local logs = logs_read(job.rid)
  logs.progress = ''
  logs_mark(logs)
  wait_with_past(lane, job.rid, job.priority, past)
end

-- Call this in place of `flush`. `edited` is nil, or has the `rid` and the new `record` of an edited job.
local function flush_requeued(edited)
  flush()
  for _, job in ipairs(rejoining) do
    gates().batches.rejoin(job)
  end
  if edited then
    record_rewrite(edited.rid, edited.record)
  end
  -- Each record is read again, because `flush` may have written the numbers of a batch into it.
  for rid, completed_us in pairs(completions) do
    record_rewrite(rid, record_with(redis.call('HGET', KEY.jobs, rid), META_COMPLETED, completed_us))
  end
  if sequence then
    sequence_write(sequence)
  end
  publish_heads()
end
