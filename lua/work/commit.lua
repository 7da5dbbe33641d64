#!lua flags=allow-oom
-- commit: writes completions together with their effects (rule 12): new jobs, and changes of state. A step is written
-- like a completion, but its job returns to its lane.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua), also for those of new jobs with chosen ids; the due indexes high, normal and low of each
--       lane of the new jobs; each bucket's entries; in a cluster the outbox; the once key
-- ARGV  seconds for which the answer is kept; lanes; lanes of the new jobs, in the same form; count of buckets,
--       and for each its name and its limits in entries and bytes (a bucket may come twice, with other limits); count
--       of policies, and five arguments for each (see includes/finish.lua); count of classes, and for each what its new
--       jobs share: lane, priority (1 to 3), due time (`+ms` or `@ms`), the record up to the id, the record from after
--       the times to the payload (see lua/README.md), 1 when their ids contain a record (see includes/name.lua), the
--       shard to which they go through the outbox or '', their on_conflict;
--       then for each completion: lane, record id, session, token, policy, its event (as in settle.lua), that of a conflict
--       or '' to keep the lease then, the changes of its marks, those for a conflict, result,
--       the due time after a step or '', bucket or 0; count of reads, and key and
--       version of each; count of changes, and key, letter (s set, d delete, a add) and value of each; count of new jobs,
--       and class, id and payload of each
-- Returns a string with one letter for each completion: D done, S stale, C conflict. A line follows for each
--       completion with skipped new jobs: its place, and which jobs were skipped.
-- Errors HOURHAND_INVALID: another lane than the job has, or a new job due more than 100 years ahead. Then one run is at
--       fault, not the store. Nothing is written.
--
-- Each completion is decided and written before the next. After a conflict no effect is written, the job is back in its
-- place, and the attempt does not count. Its past keeps the conflict for a repeat of the call. From the second conflict
-- in a row the job has to wait, longer each time. Otherwise many jobs on one key would redo each other's work forever.
-- A conflict without an event writes nothing, and the runner runs the job again.
--
-- If another job has the id of a new one, includes/follow_ups.lua decides, and the history of the completed job names a skipped one. A chain
-- of jobs may reuse the id of the completed job, or of the one that enqueued that.
--
-- A cancel means an id. So if a job completes despite its cancel, the new job with its id (a hand-over) is cancelled.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include held_lease
--- @include member
--- @include record
--- @include past
--- @include waiting
--- @include finish
--- @include logs
--- @include job_load
--- @include commit_arguments
--- @include commit_state
--- @include commit_jobs

local once = KEYS[#KEYS]
if redis.call('GET', once) then
  return redis.call('GET', once)
end

local call = commit_read(arguments)

-- Everything that may be refused is refused before the first write.
local function check_call()
  for n, item in ipairs(call.completions) do
    local lease = held_lease(item.rid, item.session, item.token)
    if lease and (lease.queue ~= item.lane.queue or lease.kind ~= item.lane.kind) then
      fail('HOURHAND_INVALID', 'settlement ' .. (n - 1) .. ' of another lane than its job has')
    end
  end
  local lanes_known = redis.pcall('SCARD', KEY.lanes)
  if type(lanes_known) == 'table' then
    fail('HOURHAND_WRONGTYPE', KEY.lanes .. ' is not ours: expected a set')
  end

  expect('zset', KEY.buckets)
  expect('hash', KEY.holdings)
  for _, bucket in ipairs(call.buckets) do
    expect('hash', bucket.key)
  end
  for _, place in ipairs(call.places) do
    for part = 1, 3 do
      expect('zset', place[part])
    end
  end
  for _, lane in ipairs(call.lanes) do
    for part = 1, 7 do
      expect('zset', lane[part])
    end
  end
end

-- Writes the time of a run's first step into its record: see runner/crates/core/src/job/facts.rs.
local function mark_stepped(lease)
  local record = redis.call('HGET', KEY.jobs, lease.rid) or ''
  local completed = tonumber(record_value(record, 'hourhand.completed_us') or '') or 0
  if (tonumber(record_value(record, 'hourhand.stepped_us') or '') or 0) <= completed and record_parse(lease.rid, record) then
    -- A staged record would count as a new job. The checks of `flush` must come before this write.
    flush()
    record = record_with(record, 'hourhand.stepped_us', digits(math.max(NOW_US, completed + 1)))
    redis.call('HSET', KEY.jobs, lease.rid, record)
    note_record_bytes(#record)
    lease.record_bytes = #record
  end
end

-- Stages the cancel of the new job that `enqueue_children` has named in `item.cancelled_hand_over`. The message is
-- CANCELLED_AT_HAND_OVER in runner/crates/store/src/operate/change.rs.
local function cancel_hand_over(item)
  flush()
  local job = job_load(item.cancelled_hand_over)
  local lane = call.lanes_by_name[job.queue .. ':' .. job.kind]
  zrem(lane[job.part], job.member)
  past_note(job.past, 'cancelled', '', '', 'its id was cancelled while the job before it ran')
  job.past.marks.cancelled_at_hand_over = true
  finish(lane, job, job.past, 'x', policy_for(job.rid, item.policy))
end

-- Stages the end of a job, or its return to its lane. Returns false if the job keeps no trace of it.
local function settle(item, lease, why, note)
  -- The wait doubles from the second conflict in a row to the eleventh: 20 ms to 10 s, and up to the same again.
  local CONFLICTS_COUNTED, CONFLICT_MS, SPREAD = 10, 10, 7919

  local past = item.past
  local conflicts = past.marks.conflicts == true and 1 or tonumber(past.marks.conflicts or '0')
  marks_apply(past.marks, why and item.conflict_marks .. ',conflicts=' .. (conflicts + 1) or item.marks)
  past.session, past.token, past.max = lease.session, lease.token, lease.max
  past.attempt, past.crashes, past.due = lease.attempt, lease.crashes, lease.due
  if note ~= '' and string.sub(item.event, -1) ~= '\31' then
    -- The runner has a note of its own.
    note = '; ' .. note
  end
  past_event(past, stored_event(lease.attempt, why and item.conflict .. why or item.event .. note))
  hdel(KEY.running, lease.rid)
  if item.recall then
    hdel(KEY.recalls, lease.rid)
  end
  hincr(KEY.totals, lease.queue .. ':running', -1)
  hincr(KEY.holders, lease.session, -1)
  if not why and not item.step_due then
    hincr(KEY.totals, lease.queue .. ':completed', 1)
    past.result = item.result
    return finish(item.lane, lease, past, 'c', item.policy)
  elseif item.is_cancelled and not past.marks.unconfirmed then
    past_note(past, 'cancelled')
    return finish(item.lane, lease, past, 'x', item.policy)
  elseif item.is_cancelled then
    past.marks.cancelling = true
  end
  -- The run came to its end, so its crashes in a row are over (rule 11).
  past.attempt, past.crashes, past.state = math.max(lease.attempt - 1 - lease.crashes, 0), 0, 'w'
  if past.marks.dying then
    -- The look for its receipt has the number of its last attempt.
    past.attempt = lease.attempt - 1
  end
  if not why then
    logs_mark(logs_read(lease.rid))
    past.attempt, past.due = 0, item.step_due
  elseif conflicts > 0 then
    local ms = CONFLICT_MS * 2 ^ math.min(conflicts, CONFLICTS_COUNTED)
    past.due = digits(NOW_MS + ms + tonumber(lease.token) % ms * SPREAD % ms)
  end
  wait_with_past(item.lane, lease.rid, lease.priority, past)
  return true
end

local function commit_all()
  -- The answer for a completion whose lease is gone: what an earlier call did.
  local function known(item)
    local text = redis.call('HGET', KEY.past, item.rid)
    local past = text and past_parse(text)
    if past and past.token == item.token and past.session == item.session then
      return past.marks.conflicts and 'C' or 'D'
    end
    return 'S'
  end

  local sequence = sequence_read()
  -- The answers of this call by lease, because a removed job keeps no trace.
  local answers, notes, told, volatile, stale = {}, {}, {}, false, 0
  for n, item in ipairs(call.completions) do
    local lease, owner = held_lease(item.rid, item.session, item.token), item.rid .. ' ' .. item.session .. ' ' .. item.token
    local values, why
    if lease then
      values, why = judge_state(item)
    end
    if not lease then
      answers[n] = told[owner] or known(item)
      stale = stale + (answers[n] == 'S' and 1 or 0)
    elseif why and item.conflict == '' then
      answers[n] = 'C'
    else
      local past = redis.call('HGET', KEY.past, item.rid)
      item.past = past and past_parse(past) or past_fresh(lease.max, lease.crashes, lease.due, lease.order)
      item.recall = redis.call('HGET', KEY.recalls, item.rid)
      item.is_cancelled = is_cancel_requested(lease, item.recall, item.past)

      local note = ''
      if values and item.step_due then
        mark_stepped(lease)
      end
      if values then
        note, sequence = enqueue_children(item, call, KEYS[#KEYS - 1], sequence)
        sequence = change_state(item, values, sequence)
      end
      if item.cancelled_hand_over then
        cancel_hand_over(item)
      end
      if note ~= '' then
        notes[#notes + 1] = '\n' .. n .. ' ' .. note
      end
      if not settle(item, lease, why, note) then
        volatile = true
      end
      answers[n] = values and 'D' or 'C'
      told[owner] = answers[n]
      finish_counts()
      flush()
      sequence_write(sequence)
      for _, place in ipairs(call.places) do
        if place.new then
          redis.call('SADD', KEY.lanes, place.name)
          place.new = nil
        end
      end
      drop_empty_holders({ [lease.session] = true })
      retain()
      publish_heads()
    end
  end
  if stale > 0 then
    hincr(KEY.meta, 'stale', stale)
    flush()
  end
  local answer = table.concat(answers) .. table.concat(notes)
  if volatile or stale > 0 then
    redis.call('SET', once, answer, 'EX', call.once_seconds)
  end
  return answer
end

check_call()
return commit_all()
