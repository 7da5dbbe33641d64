-- Cancels jobs that have not ended. The runner of a leased job is asked to stop it. A job that may have a receipt stays in its
-- lane, until a runner cancels it or completes it from that receipt.
--- @include metadata
--- @include record
--- @include past
--- @include holders
--- @include finish
--- @include job
--- @include waiting

-- Returns `cancel(job, lane)`, which stages the cancel and answers done, asked, or the state that does not allow it.
-- Cancelling the job that has an id also cancels the earlier jobs of that id and kind.
local function new_canceller(message, policy)
  -- Adds to the history of a leased job who cancels it. Its past keeps the attempts before this one.
  local function note_request(job)
    local past, before = job.past, job.past.attempt
    past.attempt = job.lease.attempt
    past_note(past, 'cancelling', '', '', message)
    past.attempt = before
    hset(KEY.past, job.rid, past_text(past))
  end

  local function cancel_one(job, lane)
    if job.lease then
      if job_recall(job, 'c') and message ~= '' then
        note_request(job)
      end
      return 'asked'
    elseif job.letter == 'x' then
      return 'done'
    elseif job.letter ~= 'w' then
      return job_state(job)
    end
    zrem(lane[job.part], job.member)
    if job.past.marks.unconfirmed then
      if not job.past.marks.cancelling then
        past_note(job.past, 'cancelling', '', '', message)
      end
      job.past.marks.cancelling = true
      job.past.due = digits(math.min(job.due, NOW_MS))
      wait_with_past(lane, job.rid, job.priority, job.past)
      return 'asked'
    end
    past_note(job.past, 'cancelled', '', '', message)
    finish(lane, job, job.past, 'x', policy_for(job.rid, policy))
    return 'done'
  end

  local verdicts = {}
  return function(job, lane)
    -- The earlier jobs of a batch's last job belong to other batches.
    local is_alone = string.find(job.letter, '[cd]') or meta_value(meta_in(job.options), 'hourhand.after_batch')
    local earlier = is_alone and {} or earlier_jobs(job)
    for _, rid in ipairs(earlier[1] and entry_record(redis.call('HGET', KEY.ids, job.queue .. '/' .. job.id)) == job.rid and earlier or {}) do
      local other = job_load(rid)
      local of_kind = other.kind == job.kind and lane or lane.twin and other.kind == lane.twin.kind and lane.twin
      verdicts[rid] = verdicts[rid] or of_kind and cancel_one(other, of_kind)
    end
    verdicts[job.rid] = verdicts[job.rid] or cancel_one(job, lane)
    return verdicts[job.rid]
  end
end
