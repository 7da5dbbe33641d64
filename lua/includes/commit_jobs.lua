-- The new jobs that come with a completion.
--- @include clock
--- @include flush
--- @include metadata
--- @include record
--- @include past
--- @include holders
--- @include ids
--- @include name
--- @include waiting
--- @include outbox
--- @include order
--- @include record_text
--- @include follow_ups

-- Stages the new jobs of the completion `item`, in their order. Those for other shards go into `outbox`.
-- Returns the text about skipped ones or '', and the last number of the sequence. If the job of `item` was cancelled, the
-- record id of a new job with its id goes into `item.cancelled_hand_over`.
local function enqueue_children(item, call, outbox, sequence)
  if #item.jobs == 0 then
    return '', sequence
  end
  -- Of entries in the outbox: see lua/README.md.
  local LETTERS = { [''] = 'u', keep = 'n', reject = 'j', replace = 'r', reschedule = 's' }

  -- The record in an id that has no entry in the index.
  local function rid_in(class, id)
    local number = string.match(id, '~(%d+)$') or string.match(id, '^%d+')
    local rid = string.sub(string.rep('0', 14) .. number, -14)
    return rid_named(class.place.queue, id, rid)
  end

  -- Whether the completed job was enqueued by the job `field`, by its metadata (runner/crates/core/src/effects.rs).
  local function was_enqueued_by(field)
    item.parent = item.parent or record_value(redis.call('HGET', KEY.jobs, item.rid), 'hourhand.parent') or ''
    return item.parent == field
  end

  -- The state of the job that has the new one's id; nil when the new one may have it. `value` is the id's entry in the
  -- index.
  local function in_the_way(class, id, value)
    if not value then
      value = class.numbered and rid_in(class, id)
      if value and string.find(id, '~', 1, true) then
        -- The id is the lasting name of a record.
        local past = ended(value)
        return past and ENDED[past.state] or 'not ended'
      end
    end
    if not value then
      return nil
    elseif value == item.rid and item.step_due then
      return 'not ended'
    elseif value == item.rid then
      item.goes_on = true
      return nil
    end
    local owner = owner_of(value)
    if not owner or (owner.state and was_enqueued_by(class.prefix .. id)) then
      return nil
    end
    return owner.state or 'not ended'
  end

  -- The text about skipped jobs in the history.
  local function left_out_text(left)
    local LEFT_OUT_NAMED = 5
    local named = table.concat(left, ', ', 1, math.min(#left, LEFT_OUT_NAMED))
    local more = #left > LEFT_OUT_NAMED and ' and ' .. #left - LEFT_OUT_NAMED .. ' more' or ''
    return 'not enqueued, because another job has the id: ' .. named .. more
  end

  -- Decides about the jobs whose ids are taken, once the others are written. Returns the names of those that are skipped.
  local function resolve(blocked)
    local left = {}
    for _, job in ipairs(blocked) do
      local disposition, state = 'kept', job.state
      if not job.is_skipped then
        flush()
        sequence_write(sequence)
        disposition, state = enqueue_contested(job, call.lanes_by_name)
      end
      if disposition == 'kept' or disposition == 'conflict' then
        local has_ended = state == 'completed' or state == 'cancelled' or state == 'dead'
        left[#left + 1] = job.field .. ' (' .. (has_ended and state or 'not ended') .. ')'
      end
    end
    return left
  end

  -- By `queue/id`: the lanes of the jobs of this completion, and their records with their record ids.
  local fields, taken, records, rids = {}, {}, {}, {}
  for i, job in ipairs(item.jobs) do
    fields[i] = job.class.prefix .. job.id
  end
  local ids = hmget(KEY.ids, fields)
  local jobs_set, ids_set = stage(KEY.jobs, 'hash').set, stage(KEY.ids, 'hash').set
  local lookalikes, indexes, blocked, n, m = false, {}, {}, #jobs_set, #ids_set
  for i, job in ipairs(item.jobs) do
    local class, id, field = job.class, job.id, fields[i]
    local other = taken[field] and 'not ended' or ((ids[i] or class.numbered) and in_the_way(class, id, ids[i]))
    local record = record_text(class.head, id, class.enqueued, class.delay, class.options, job.payload)
    local is_cancelled = item.is_cancelled and record_value(record, 'hourhand.parent') == field
    local event_takes, event_follows, is_event_refused = false, false, false
    if other and (taken[field] or ids[i]) then
      event_takes, event_follows, is_event_refused = event_takes_id(record, records[field] or redis.call('HGET', KEY.jobs, ids[i]))
    end

    local is_blocked, is_skipped = other and not event_takes, false
    if is_blocked and class.on_conflict == 'keep' and not is_event_refused then
      local kind = (taken[field] or stored(ids[i] or rid_in(class, id)) or class.place).kind
      is_skipped = string.gsub(kind, '%.%-$', '') == string.gsub(class.place.kind, '%.%-$', '')
        -- The call has no lane for a job with a generated id.
        or not call.lanes_by_name[class.place.name]
    end

    if is_skipped then
      blocked[#blocked + 1] = { field = field, state = other, is_skipped = true }
    elseif is_blocked and not class.shard then
      -- It keeps its place among the other new jobs.
      sequence = sequence + 1
      blocked[#blocked + 1] = { field = field, record = record, due = class.due, on_conflict = class.on_conflict, order = order_of(sequence) }
    elseif class.shard and is_cancelled then
      -- This step can't cancel a job in another shard.
      blocked[#blocked + 1] = { field = field, state = 'cancelled', is_skipped = true }
    elseif class.shard then
      local letter = (ids[i] == item.rid or was_enqueued_by(field)) and 'c' or LETTERS[class.on_conflict]
      local past = class.due < NOW_MS and cmsgpack.pack(past_text(past_fresh(0, 0, class.due_text, '0'))) or ''
      post(outbox, class.shard, item.has_posted and letter or string.upper(letter), past, record)
      taken[field], records[field], item.has_posted = class.place, record, true
    else
      taken[field], sequence = class.place, sequence + 1
      local rid = order_of(sequence)
      local member = new_member(rid, class.due, NOW_MS)
      local holder = rids[field] or ids[i]
      if holder and (event_follows or not event_takes) then
        local earlier = follows(last_holder(holder, records[field]), item.rid)
        local is_debounce = earlier and (class.on_conflict == 'replace' or class.on_conflict == 'reschedule')
        record = record_with(record_with(record, 'hourhand.follows', earlier), 'hourhand.supersedes', is_debounce and '1')
      end
      records[field], rids[field] = record, rid
      if is_cancelled then
        item.cancelled_hand_over = rid
      end
      jobs_set[n + 1], jobs_set[n + 2], n = rid, record, n + 2
      ids_set[m + 1], ids_set[m + 2], m = field, rid, m + 2
      local place, index = class.place, indexes[class.key]
      place.new = (place.new or 0) + 1
      lookalikes = lookalikes or class.numbered
      if index then
        local at_set = index.count
        index.set[at_set + 1], index.set[at_set + 2], index.count = class.due_text, member, at_set + 2
        if class.due < index.head.due then
          index.head.due = class.due
        end
      else
        -- The first one goes through `wait_in`, so that runners get a signal.
        wait_in(class.key, place.name, class.due_text, member)
        local set = stage(class.key, 'zset').set
        indexes[class.key] = { set = set, count = #set, head = heads[class.key] }
      end
    end
  end
  if lookalikes then
    hset(KEY.meta, 'lookalikes', '1')
  end
  for _, place in ipairs(call.places) do
    if place.new then
      hincr(KEY.totals, place.queue .. ':enqueued', place.new)
    end
  end
  if item.goes_on then
    -- The end of the job must see that its id belongs to a new job.
    flush()
  end

  local left = resolve(blocked)
  return #left > 0 and left_out_text(left) or '', sequence
end
