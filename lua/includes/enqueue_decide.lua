-- The rules for ids: decides what becomes of each new job, and writes nothing.
--- @include clock
--- @include order
--- @include sequence
--- @include base36
--- @include memoized
--- @include metadata
--- @include marks
--- @include holders
--- @include member
--- @include record
--- @include record_text
--- @include repeats

-- Returns the reply of enqueue.lua, and the changes for `write_enqueued`. `id_suffix` is the random part of generated ids.
local function decide_enqueued(jobs, lanes_by_name, key_lines, id_suffix)
  local LETTERS = { 'h', 'n', 'l', 's' }
  local STATES = { c = 'completed', x = 'cancelled', d = 'dead' }
  local due_text = memoized(digits)
  local time_text = memoized(base36)
  local generated_id = generated_id_text(id_suffix)

  local function record_of(max, queue, kind, id, accepted, due, options, payload)
    local head = max .. '\31' .. queue .. '\31' .. (kind == queue and '' or kind) .. '\31'
    return record_text(head, id, time_text(accepted), time_text(due - accepted), options, payload)
  end

  -- A user who may not use gates can't change a job in a lane for keys.
  local function lane_named(name)
    return (KEY.open or string.sub(name, -2) ~= '.-') and lanes_by_name[name] or nil
  end

  -- Existing ids. A job has its id while it waits or runs, and until `forget` after its end, whether or not its record is
  -- kept. A generated id (`<sequence>-<random>`) has no index entry, but contains its record id.
  local meta = redis.call('HMGET', KEY.meta, 'record_max', 'lookalikes', 'layout')
  check_layout(meta[3])
  local lookalikes = meta[2]

  local function id_looks_generated(id)
    local sequence = string.match(id, '^([1-9]%d*)%-%w%w%w%w%w$')
    return sequence and #sequence <= 14
  end

  -- The job with a record id, as it is now: state, due time, and place.
  local function load(rid)
    local old = stored(rid)
    if not old then
      return nil
    end
    local lane, priority = old.queue .. ':' .. old.kind, string.match(old.options, '^p([hl])')
    local attempt, crashes, order, forget = string.match(old.past or '', '^%a (%d+) %d+ (%d+) %d+ (%d+) %d+ %d+ (%d+) ')
    old.lane, old.left, old.past = lane_named(lane), lane_named(lane), attempt and old.past
    old.attempt, old.crashes, old.order, old.forget = attempt or '0', tonumber(crashes or '0'), order or rid, tonumber(forget or '0')
    old.member = attempt and member_long(order, rid, attempt, crashes) or rid
    old.part = old.crashes >= 2 and 4 or priority == 'h' and 1 or priority == 'l' and 3 or 2
    if string.sub(old.kind, -2) == '.-' then
      old.own, old.gate = true, key_lines.gate_of(old.queue, lane, old.options, rid)
      old.was = { lane = lane, part = LETTERS[old.part], member = old.member, due = old.due, gate = old.gate }
      old.is_first = KEY.open and redis.call('ZSCORE', KEY.lines, key_lines.line_of(old.gate, old.was, true))
    end
    old.is_held = old.lease and not lease_runs(old.lease)
    old.has_started = lease_runs(old.lease) or old.marks.started or STATES[old.letter]
    return old
  end

  -- The batch after which a job comes.
  local function awaited_batch(job)
    return meta_value(meta_in(job.options), 'hourhand.after_batch')
  end

  -- The job whose record id is in an id without an index entry. That is a generated id, or `<id>~<record>`, which always
  -- leads to its job while the record is kept.
  local function named_by_record(queue, id)
    local own, number = string.match(id, '^(.+)~([1-9]%d*)$')
    -- The number may begin with that of this shard: see includes/name.lua.
    if own and string.sub(number, 1, -15) == string.match(KEY.seq, '{(%d+)') then
      number = string.match(number, '[1-9]%d*', -14)
    end
    number = number or string.match(id, '^([1-9]%d*)%-%w%w%w%w%w$')
    local old = number and #number <= 14 and load(string.rep('0', 14 - #number) .. number)
    if not old or old.queue ~= queue or string.gsub(old.id, '^\30', number .. '-') ~= (own or id) then
      return nil
    end
    old.lasting = own ~= nil
    return old
  end

  local known = {}
  local function existing(job)
    local field = job.lane.queue .. '/' .. job.id
    if known[field] then
      return known[field], field
    end
    local value = redis.call('HGET', KEY.ids, field)
    if value then
      local letter, due, forget, summary = entry_remembered(value)
      local rid = entry_record(value)
      if letter then
        known[field] = { letter = letter, due = tonumber(due), forget = tonumber(forget), has_started = true, summary = summary }
      elseif rid then
        known[field] = load(rid)
      end
    else
      known[field] = named_by_record(job.lane.queue, job.id)
    end
    return known[field], field
  end

  -- Whether a new job may have the id of this one. It may once the job has ended, at once if the new one replaces or
  -- reschedules. For such a new job, a job that only waits for the look at its receipt counts as ended.
  local function has_left(old, job)
    if old.lasting then
      return false
    elseif old.rid and frees_id(old) then
      return true
    end

    local replaces_or_reschedules = job.on_conflict == 'replace' or job.on_conflict == 'reschedule'
    if STATES[old.letter] then
      return old.forget <= NOW_MS or replaces_or_reschedules
    elseif job.is_follow_up and old.is_held then
      -- No caller can repeat the enqueue once the prefetched job has started.
      return replaces_or_reschedules and meta_value(meta_in(old.options), 'hourhand.id_until') == 'started'
    end
    return replaces_or_reschedules and old.letter == 'w' and (old.marks.cancelling or old.marks.dying)
  end

  -- Whether a batch has got jobs since the last start of a job that comes after it.
  local joined = {}
  local function is_open(gate)
    return joined[gate] or key_lines.taken(gate) > 0 or math.max(unpack(key_lines.batch_numbers(gate))) > 0
  end

  -- A batch may have the name of one that is over. So the job after it may have the id of the one after that.
  local function is_next(old, gate)
    local is_over = STATES[old.letter] or ((old.has_started or old.marks.ran) and awaited_batch(old))
    return string.sub(gate, 1, 2) == 'b/' and is_over and not old.lasting and is_open(gate)
  end

  local sequence = sequence_read()
  -- The jobs to write afterwards, each once, in its last state.
  local touched = {}
  -- The number of new jobs for each lane that gets a record.
  local new_jobs = {}
  local marks_lookalike = false

  local function next_order()
    sequence = sequence + 1
    return order_of(sequence)
  end

  local function touch(target)
    if not target.touched then
      target.touched = true
      touched[#touched + 1] = target
    end
  end

  -- Fills `target` with a new job.
  local function fill(target, job, accepted)
    local lane = job.lane
    target.record = record_of(job.max, lane.queue, lane.kind, target.id, accepted, job.due, job.options, job.payload)
    target.accepted, target.options, target.has_started = accepted, job.options, false
    new_jobs[lane] = new_jobs[lane] or 0
    if job.own or target.own then
      target.own, target.gate, target.batch = true, job.gate, job.batch
      joined['b/' .. (job.batch or '')] = true
    end
    target.queue, target.kind, target.letter, target.due, target.new_part, target.lane = lane.queue, lane.kind, 'w', job.due, job.part, lane
    touch(target)
  end

  local function create(job, field)
    local order = job.order or next_order()
    local target = { rid = order, order = order, new = true, attempt = '0', crashes = 0, marks = {} }
    local id = job.id
    if id == '' then
      id = digits(sequence) .. '-' .. id_suffix
      while lookalikes and redis.call('HEXISTS', KEY.ids, job.lane.queue .. '/' .. id) == 1 do
        target.rid = next_order()
        target.order = target.rid
        id = digits(sequence) .. '-' .. id_suffix
      end
      target.id = generated_id
    else
      target.id, target.field = id, field
      known[field] = target
      if id_looks_generated(id) then
        marks_lookalike = true
      end
    end
    fill(target, job, job.accepted)
    new_jobs[job.lane] = new_jobs[job.lane] + 1
    return 'created', id, target
  end

  -- Creates a job that waits for the earlier jobs of its id, if `old` has had that id.
  local function create_successor(job, old, field)
    local earlier = old and job.id_rule ~= 'take_unordered' and follows(old)
    job.options = earlier and options_with(job.options, 'hourhand.follows', earlier) or job.options
    if earlier and (job.on_conflict == 'replace' or job.on_conflict == 'reschedule') then
      job.options = options_with(job.options, 'hourhand.supersedes', '1')
    end
    return create(job, field)
  end

  local function state_of(target)
    if target.letter == 'w' or target.is_held then
      return target.due <= NOW_MS and not target.is_held and 'ready' or 'scheduled'
    end
    return STATES[target.letter] or 'running'
  end

  -- Sets a pair in the metadata of a job that this call writes, if there is a value.
  local function put(target, name, value)
    if value then
      target.record = record_with(target.record or redis.call('HGET', KEY.jobs, target.rid), name, value)
      target.options = options_with(target.options, name, value)
    end
  end

  -- Makes a job that was enqueued earlier expire when `job` would.
  local function expire_like(target, job)
    local expires, deadline = time_of(job, 'hourhand.expires_in'), time_of(job, 'hourhand.deadline')
    put(target, 'hourhand.expires_in', expires and time_of(target, 'hourhand.expires_in') and digits(math.max(expires - target.accepted, 0)))
    put(target, 'hourhand.deadline', deadline and '@' .. digits(deadline))
  end

  -- The job stays in its batch and its ordering key, and keeps its place among the jobs of its id and of its key.
  local function replace(old, job, is_bounded)
    local meta = meta_in(old.options)
    local ordering_key = not job.gate and meta_value(meta, 'hourhand.ordering_key')
    if ordering_key then
      job.lane, job.gate, job.own = old.lane, old.gate, true
      job.options = options_with(job.options, 'hourhand.ordering_key', ordering_key)
    end
    local batch = (old.batch or not KEY.open or redis.call('HEXISTS', KEY.members, old.rid) == 1) and meta_value(meta, 'hourhand.batch')
    batch = not job.batch and batch ~= awaited_batch(job) and batch
    local earlier = not old.has_started and meta_value(meta, 'hourhand.follows')
    local supersedes = not old.has_started and meta_value(meta, 'hourhand.supersedes')
    local inbox = not old.has_started and meta_value(meta, 'hourhand.inbox')
    old.is_first = old.gate == job.gate and old.is_first
    old.replaced, old.past, old.marks, old.attempt, old.crashes = not old.new, nil, {}, '0', 0
    -- The time of the enqueue identifies a run, so the new job must not have that of a started one.
    job.accepted = job.accepted + (old.has_started and job.accepted == old.accepted and 1 or 0)
    fill(old, job, is_bounded and old.accepted or job.accepted)
    old.batch = job.batch or KEY.open and batch
    put(old, 'hourhand.batch', batch)
    if is_bounded then
      expire_like(old, job)
    end
    put(old, 'hourhand.follows', earlier)
    put(old, 'hourhand.supersedes', supersedes)
    put(old, 'hourhand.inbox', inbox)
    return 'replaced', job.id, old
  end

  local function reschedule(old, job)
    -- A debounce does not change the pause before a retry.
    local due = job.latest and old.has_started and old.due or job.due
    local deadline = time_of(job, 'hourhand.deadline') or time_of(old, 'hourhand.deadline')
    if due > (deadline or due) or job.batch and job.batch == awaited_batch(old) then
      return 'conflict', job.id, old
    end
    old.due, old.batch, joined['b/' .. (job.batch or '')] = due, job.batch or old.batch, true
    if old.new then
      old.record = record_changed(old.record, { delay = base36(due - old.accepted) })
    end
    put(old, 'hourhand.batch', job.batch)
    put(old, 'hourhand.request', meta_value(meta_in(job.options), 'hourhand.request'))
    expire_like(old, job)
    touch(old)
    return 'rescheduled', job.id, old
  end

  -- `id_rule` is only set for the job of an outbox row: see IdRule in runner/crates/store/src/work/outbox_rows.rs.
  local function takes_id(job, old)
    if job.id_rule == 'merge' then
      return false
    elseif (job.id_rule == 'take' or job.id_rule == 'take_unordered') and old.rid and not old.lasting then
      return true
    end
    return has_left(old, job) or (job.gate and is_next(old, job.gate))
  end

  -- See `event_takes_id`.
  local function event_takes_id_from(job, old)
    if not old or old.lasting or job.id_rule == 'merge' or not meta_value(meta_in(job.options), 'hourhand.event') then
      return false
    end
    local record = record_of(job.max, job.lane.queue, job.lane.kind, job.id, job.accepted, job.due, job.options, job.payload)
    return event_takes_id(record, old.record or old.rid and redis.call('HGET', KEY.jobs, old.rid))
  end

  -- Whether an earlier request with the same Idempotency-Key has made or changed `old`. A workflow recognizes repeated events itself.
  local function is_same_request(job, old)
    local meta = meta_in(job.options)
    local request = not meta_value(meta, 'hourhand.event') and meta_value(meta, 'hourhand.request')
    return request and old.options and not old.touched and request == meta_value(meta_in(old.options), 'hourhand.request')
  end

  -- Decides about a job without on_conflict.
  local function decide_repeat(job, old, field)
    local summary = old.summary or repeats.summary_of(old.record or redis.call('HGET', KEY.jobs, old.rid), old.letter, old.marks)
    local is_recalled = old.lease and string.find(redis.call('HGET', KEY.recalls, old.rid) or '', ' c$')
    local marks, answer_to = old.marks or {}, job.id_rule and repeats.answer_to_row or repeats.answer
    local answer = answer_to(job, old.letter, is_recalled or marks.cancelling, summary, marks)
    if answer == 'created' and not old.lasting then
      return create_successor(job, old, field)
    end
    return answer == 'kept' and 'kept' or 'conflict', job.id, old
  end

  local function decide(job)
    local old, field = nil, nil
    if job.id ~= '' then
      old, field = existing(job)
    end
    if old and old.options and job.own and is_same_row(old.options, job.options) then
      -- A row that finds its own job without a recorded result has created that job.
      return job.id_rule and 'created' or 'kept', job.id, old
    elseif old and is_same_request(job, old) then
      return 'kept', job.id, old
    end
    local event_takes, event_follows, is_event_refused = event_takes_id_from(job, old)
    if event_takes and not event_follows then
      return create(job, field)
    elseif not old or event_takes or takes_id(job, old) then
      return create_successor(job, old, field)
    elseif is_event_refused then
      return 'conflict', job.id, old
    elseif job.on_conflict == '' then
      return decide_repeat(job, old, field)
    end
    local is_same = not old.kind or string.gsub(old.kind, '%.%-$', '') == job.lane.serves
    if is_same and job.on_conflict == 'keep' then
      return 'kept', job.id, old
    elseif not is_same or job.on_conflict == 'reject' or old.letter ~= 'w' or not old.lane or old.lasting then
      return 'conflict', job.id, old
    end
    local is_bounded = job.latest and not old.has_started
    if is_bounded then
      job.due = math.min(job.due, old.accepted + job.latest)
    end
    if job.due <= NOW_MS then
      -- A due job that stays due keeps its place.
      job.due = math.min(job.due, old.due)
    end
    if job.on_conflict == 'replace' then
      return replace(old, job, is_bounded)
    end
    return reschedule(old, job)
  end

  -- If a chosen id looks like a generated one, the sequence may skip a number.
  local all_new = not lookalikes
  local reply = {}
  for _, job in ipairs(jobs) do
    local disposition, id, target = decide(job)
    all_new = all_new and disposition == 'created'
    local n = #reply
    reply[n + 1], reply[n + 2], reply[n + 3], reply[n + 4] = disposition, id, state_of(target), due_text(target.due)
  end

  return reply, {
    touched = touched, new_jobs = new_jobs, sequence = sequence, all_new = all_new, marks_lookalike = marks_lookalike,
    record_max = tonumber(meta[1] or '0') or 0, has_layout = meta[3],
  }
end
