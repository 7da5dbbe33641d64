-- What each row of an outbox table does. runner/crates/sqlite/src/work/outbox_rows.rs has the same rules.
--- @include name
--- @include key_lines
--- @include cancelling
--- @include rescheduling
--- @include enqueue_decide
--- @include enqueue_write

-- Applies the rounds of rows.lua, and returns the answers by the numbers of the rows. `policy` is that of cancelled jobs.
local function apply_rounds(rounds, results, lanes_by_name, policy)
  local answers = {}
  -- By `queue/id`: the jobs that rows of this call have made or changed, and those whose rows wait for a runner.
  local changed, busy = {}, {}

  local HAS_EFFECT = { created = true, replaced = true, rescheduled = true, cancelled = true, asked = true }
  local HAS_NO_EFFECT = { kept = true, superseded = true, not_found = true, too_late = true }

  local function answer(row, text)
    local recorded = results.get(row)
    if text == 'busy' then
      busy[row.field] = true
    elseif HAS_EFFECT[text] then
      changed[row.field] = true
      results.set(row, text)
    elseif recorded then
      text = recorded
    elseif HAS_NO_EFFECT[text] then
      results.set(row, text)
    end
    answers[row.number] = text
  end

  -- Whether a row waits for a runner that has this job. Recalls a prefetched job.
  local function is_busy(row, job)
    if job_is_held(job) then
      job_recall(job, 'r')
      return row.waits_for ~= 'none'
    end
    return job.lease and row.waits_for == 'lease'
  end

  local function job_named(queue, id, named_rid)
    local rid = rid_named(queue, id, named_rid)
    return rid and job_load(rid)
  end

  local function served_kind(job)
    return (string.gsub(job.kind, '%.%-$', ''))
  end

  -- Whether the row's conflict may end once a runner has given up `holder`.
  local function needs_release(job, holder)
    if job.on_conflict == '' then
      return holder.lease and redis.call('HGET', KEY.recalls, holder.rid) == recall_text(holder.lease, 'c')
    end
    return (job.on_conflict == 'replace' or job.on_conflict == 'reschedule') and served_kind(holder) == job.lane.serves
  end

  local function conflict_of(row, state, due)
    local holder = job_named(row.job.lane.queue, row.job.id, '')
    if busy[row.field] or holder and needs_release(row.job, holder) and is_busy(row, holder) then
      return 'busy'
    end
    return 'conflict ' .. state .. ' ' .. due
  end

  local function apply_enqueues(rows)
    local new_rows, jobs = {}, {}
    for _, row in ipairs(rows) do
      -- A busy row may still add a job to the batch.
      if row.is_last_job and next(busy) then
        busy[row.field] = true
      end
      answers[row.number] = busy[row.field] and 'busy' or results.get(row)
      if not answers[row.number] then
        new_rows[#new_rows + 1], jobs[#jobs + 1] = row, row.job
      end
    end
    if not jobs[1] then
      return
    end

    local key_lines = new_key_lines()
    -- All of these jobs have ids.
    local reply, changes = decide_enqueued(jobs, lanes_by_name, key_lines, '')
    write_enqueued(changes, key_lines)
    for i, row in ipairs(new_rows) do
      local disposition, _, state, due = unpack(reply, 4 * i - 3, 4 * i)
      answer(row, disposition == 'conflict' and conflict_of(row, state, due) or disposition)
    end
    results.flush()
  end

  local function reschedule_job(row, job, lane)
    local due = row.only_sooner and math.min(row.due, job.due) or row.due
    local deadline = time_of({ options = job.options, accepted = job.enqueued }, 'hourhand.deadline')
    if deadline and deadline < due and not DONE[job.letter] then
      return 'deadline ' .. digits(deadline)
    elseif is_busy(row, job) then
      return 'busy'
    end
    local verdict = reschedule(job, lane, due, row.message)
    return verdict == 'done' and 'rescheduled' or verdict == 'asked' and 'conflict scheduled ' .. digits(job.due) or 'too_late'
  end

  local function change_job(row)
    if row.only_after_change and not changed[row.field] then
      return 'superseded'
    end

    local job = job_named(row.queue, row.job_id, row.named_rid)
    if not job or not string.find(' ' .. row.kinds .. ' ', ' ' .. served_kind(job) .. ' ', 1, true) then
      return 'not_found'
    end

    local lane = lanes_by_name[job.queue .. ':' .. job.kind]
    if row.action == 'reschedule' then
      return reschedule_job(row, job, lane)
    end
    local verdict = new_canceller(row.message, policy)(job, lane)
    if verdict == 'asked' and not job_is_held(job) then
      return 'asked'
    end
    return (verdict == 'done' or verdict == 'asked') and 'cancelled' or 'too_late'
  end

  -- A cancel or a reschedule that was applied before only repeats its result, unless this call has changed its job.
  local function apply_change(row)
    local recorded = results.get(row)
    if busy[row.field] then
      answers[row.number] = 'busy'
    elseif recorded and not changed[row.field] then
      answers[row.number] = recorded
    else
      answer(row, change_job(row))
    end
  end

  local function write_changes()
    finish_counts()
    results.flush()
    retain()
    publish_heads()
  end

  local function apply_changes(rows)
    for _, row in ipairs(rows) do
      -- Another row of the round may mean the same job by its plain id.
      local has_lasting_name = string.find(row.job_id, '~', 1, true)
      if has_lasting_name then
        write_changes()
      end
      apply_change(row)
      if has_lasting_name then
        write_changes()
      end
    end
    if rows[1] then
      write_changes()
    end
  end

  for _, round in ipairs(rounds) do
    apply_enqueues(round.enqueues)
    apply_changes(round.changes)
  end
  publish_recalls()
  return answers
end
