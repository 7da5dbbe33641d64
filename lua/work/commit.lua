#!lua flags=allow-oom
-- commit: writes completions together with their effects (rule 12): new jobs, and changes of state. A step is written
-- like a completion, but its job returns to its lane.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); the due indexes high, normal and low of each
--       lane of the new jobs; each bucket's entries; in a cluster the outbox; the once key
-- ARGV  seconds for which the answer is kept; lanes; lanes of the new jobs, in the same form; count of buckets,
--       and for each its name and its limits in entries and bytes (a bucket may come twice, with other limits); count
--       of policies, and five arguments for each (see includes/finish.lua); count of classes, and for each what its new
--       jobs share: lane, priority (1 to 3), due time (`+ms` or `@ms`), the record up to the id, the record from after
--       the times to the payload (see enqueue.lua), 1 when their ids contain a record (see includes/name.lua), the
--       shard to which they go through the outbox or '';
--       then for each completion: lane, record id, session, token, policy, its event and that of a conflict (as in settle.lua),
--       result, the due time after a step or '', bucket or 0; count of reads, and key and version of each; count of changes, and key,
--       letter (s set, d delete, a add) and value of each; count of new jobs, and class, id and payload of each
-- Returns a string with one letter for each completion: D done, S stale, C conflict. A line follows for each
--       completion with skipped new jobs: its place, and which jobs were skipped.
-- Errors HOURHAND_INVALID: another lane than the job has, a new job due more than 100 years ahead, or foreign
--       data where a new job or a change of state would go. Then one run is at fault, not the store. Nothing is
--       written.
--
-- Each completion is decided and written before the next. After a conflict no effect is written, the job is back in its
-- place, and the attempt does not count. Its past keeps the conflict for a repeat of the call. From the second conflict
-- in a row the job has to wait, longer each time. Otherwise many jobs on one key would redo each other's work forever.
--
-- A new job is skipped if another job has its id (includes/ids.lua). The history of the completed job names it. A chain
-- of jobs may reuse the id of the completed job, or of the one that enqueued that.
--- @include globals
--- @include clock
--- @include stage
--- @include lease
--- @include member
--- @include record
--- @include past
--- @include lanes
--- @include waiting
--- @include finish
--- @include name
--- @include state
--- @include base36
--- @include outbox

local CONFLICTED = '\30'
-- The wait doubles from the second conflict in a row to the eleventh: 20 ms to 10 s, and up to the same again.
local CONFLICTS_COUNTED, CONFLICT_MS, SPREAD = 10, 10, 7919
local PER_JOB = 3
local once = KEYS[#KEYS]
local answered = redis.call('GET', once)
if answered then
  return answered
end

-- Parses the arguments, in a block because a script has 200 local names at most. Classes are listed by their number as
-- text, which is how the new jobs name them.
local lanes, places, buckets, classes, completions = nil, {}, {}, {}, {}
do
  local DELAY_MAX, PER_CLASS = 3155760000000, 7
  local named, _, at = lanes_read(2)
  lanes = named
  local key_at = GLOBALS + 7 * #lanes
  local policies = {}
  for i = 1, tonumber(ARGV[at]) do
    local queue, kind = ARGV[at + 2 * i - 1], ARGV[at + 2 * i]
    places[i] = { queue = queue, kind = kind, name = queue .. ':' .. kind, KEYS[key_at + 1], KEYS[key_at + 2], KEYS[key_at + 3] }
    key_at = key_at + 3
  end
  at = at + 1 + 2 * #places
  for i = 1, tonumber(ARGV[at]) do
    local from = at + 3 * i - 2
    buckets[i] = {
      name = ARGV[from], key = KEYS[key_at + i], entries_max = tonumber(ARGV[from + 1]), bytes_max = tonumber(ARGV[from + 2]),
    }
  end
  at = at + 1 + 3 * #buckets
  for i = 1, tonumber(ARGV[at]) do
    policies[i] = policy_read(at + 1 + 5 * (i - 1))
  end
  at = at + 1 + 5 * #policies

  local class_count = tonumber(ARGV[at])
  for i = 1, class_count do
    local from = at + 1 + PER_CLASS * (i - 1)
    local sign, ms = string.match(ARGV[from + 2], '^([+@])(%d+)$')
    local due = sign == '+' and NOW_MS + tonumber(ms) or math.max(tonumber(ms), 1)
    if due > NOW_MS + DELAY_MAX then
      return { err = 'HOURHAND_INVALID a job to enqueue: due time ' .. digits(due) .. ' ms: expected at most 100 years ahead' }
    end
    local place = places[tonumber(ARGV[from])]
    classes[tostring(i)] = {
      place = place, key = place[tonumber(ARGV[from + 1])], due = due, due_text = digits(due), before = ARGV[from + 3],
      after = '\31' .. base36(NOW_MS) .. '\31' .. base36(due - NOW_MS) .. ARGV[from + 4], numbered = ARGV[from + 5] == '1',
      prefix = place.queue .. '/', shard = tonumber(ARGV[from + 6]),
    }
  end
  at = at + 1 + PER_CLASS * class_count

  while at <= #ARGV do
    local item = {
      lane = lanes[tonumber(ARGV[at])], rid = ARGV[at + 1], session = ARGV[at + 2], token = ARGV[at + 3],
      policy = policies[tonumber(ARGV[at + 4])], event = ARGV[at + 5], conflict = ARGV[at + 6], result = ARGV[at + 7],
      bucket = buckets[tonumber(ARGV[at + 9])],
    }
    local sign, ms = string.match(ARGV[at + 8], '^([+@])(%d+)$')
    item.step_due = sign and digits(math.max(NOW_MS, ms + (sign == '+' and NOW_MS or 0)))
    item.reads, item.reads_at = tonumber(ARGV[at + 10]), at + 11
    at = item.reads_at + 2 * item.reads
    item.changes, item.changes_at = tonumber(ARGV[at]), at + 1
    at = item.changes_at + 3 * item.changes
    item.jobs, item.jobs_at = tonumber(ARGV[at]), at + 1
    at = item.jobs_at + PER_JOB * item.jobs
    completions[#completions + 1] = item
  end
end

-- The lease, if the completion's session and token hold it.
local function lease_of(item)
  local text = redis.call('HGET', RUNNING, item.rid)
  local lease = text and lease_parse(item.rid, text)
  return lease and lease.session == item.session and lease.token == item.token and lease
end

-- Everything that may be refused is refused before the first write.
for n, item in ipairs(completions) do
  local lease = lease_of(item)
  if lease and (lease.queue ~= item.lane.queue or lease.kind ~= item.lane.kind) then
    return { err = 'HOURHAND_INVALID settlement ' .. (n - 1) .. ' of another lane than its job has' }
  end
end
local lanes_known = redis.pcall('SCARD', LANES)
if type(lanes_known) == 'table' then
  return { err = 'HOURHAND_WRONGTYPE ' .. LANES .. ' is not ours: expected a set' }
end
-- As `expect`, for the keys of one run's effects. The caller then writes that completion without effects, and all
-- others as they are.
local function expect_room(type_of_key, key)
  local answer = redis.pcall(type_of_key == 'hash' and 'HLEN' or 'ZCARD', key)
  if type(answer) == 'table' and answer.err then
    error({ err = 'HOURHAND_INVALID ' .. key .. ' is not ours: expected a ' .. type_of_key })
  end
end
expect('zset', BUCKETS)
expect('hash', HOLDINGS)
for _, bucket in ipairs(buckets) do
  expect_room('hash', bucket.key)
end
for _, lane in ipairs(lanes) do
  for part = 1, 7 do
    expect('zset', lane[part])
  end
end
for _, place in ipairs(places) do
  for part = 1, 3 do
    expect_room('zset', place[part])
  end
end
local sequence = sequence_read()

local function entries_of(bucket, from, step, count)
  local keys = {}
  for i = 1, count do
    keys[i] = ARGV[from + step * (i - 1)]
  end
  return hmget(bucket.key, keys)
end

-- Why a bucket may not grow to the counted size. A bucket over its limits may shrink or stay as it is.
local function outgrown(bucket, counted)
  local function over(what, before, now, max)
    return now > before and now > max and 'state had changed and has no room for this: bucket ' .. bucket.name .. ' would have '
      .. digits(now) .. ' ' .. what .. ', and may have ' .. digits(max)
  end
  return over('entries', counted.before, counted.entries, bucket.entries_max)
    or over('bytes', counted.bytes_before, counted.bytes, bucket.bytes_max)
end

-- The new value for each change, false for none; or nil, and why there is a conflict.
local function judge(item)
  if not item.bucket then
    return {}
  end
  for i, text in ipairs(entries_of(item.bucket, item.reads_at, 2, item.reads)) do
    local key, version = ARGV[item.reads_at + 2 * (i - 1)], ARGV[item.reads_at + 2 * (i - 1) + 1]
    if (entry_parse(text) or '0') ~= version then
      return nil, 'state had changed since it was read: ' .. key .. ' of bucket ' .. item.bucket.name
    end
  end
  local values = {}
  item.old = entries_of(item.bucket, item.changes_at, 3, item.changes)
  for i, text in ipairs(item.old) do
    local from = item.changes_at + 3 * (i - 1)
    local letter, value = ARGV[from + 1], ARGV[from + 2]
    values[i] = letter == 's' and value or false
    if letter == 'a' then
      local _, before = entry_parse(text)
      -- A value that can't be read counts as none. Otherwise it would block the key forever.
      values[i] = add_exactly(before or '0', value)
      if not values[i] then
        return nil, 'state had changed and cannot grow by ' .. value .. ': ' .. ARGV[from] .. ' of bucket ' .. item.bucket.name
      end
    end
  end
  if item.changes > 0 then
    item.counted = bucket_open(item.bucket.name, item.bucket.key)
    for i, value in ipairs(values) do
      bucket_count(item.counted, ARGV[item.changes_at + 3 * (i - 1)], item.old[i], value)
    end
    local why = outgrown(item.bucket, item.counted)
    if why then
      return nil, why
    end
  end
  return values
end

local function change(item, values)
  if #values == 0 then
    return
  end
  sequence = sequence + 1
  local bucket, version = item.counted, digits(sequence)
  for i, value in ipairs(values) do
    bucket_write(bucket, ARGV[item.changes_at + 3 * (i - 1)], item.old[i], version, value or nil)
  end
  bucket_close(bucket)
end

-- The record in an id that has no entry in the index.
local function rid_in(class, id)
  local number = string.match(id, '~(%d+)$') or string.match(id, '^%d+')
  local rid = string.sub(string.rep('0', 14) .. number, -14)
  local text = redis.call('HGET', JOBS, rid)
  local job = text and record_parse(rid, text)
  return job and job.queue == class.place.queue and is_called(job, id) and rid
end

-- Whether the job with this record id was enqueued by the job `field`, by its metadata (runner/crates/core/src/effects.rs).
local parents = {}
local function was_enqueued_by(rid, field)
  parents[rid] = parents[rid] or record_value(redis.call('HGET', JOBS, rid), 'hourhand.parent') or ''
  return parents[rid] == field
end

-- The state of the job that has the new one's id; nil when the new one may have it. `value` is the id's entry in the
-- index.
local function in_the_way(item, class, id, value)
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
  if not owner or (owner.state and was_enqueued_by(item.rid, class.prefix .. id)) then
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
    .. (left.is_conflict and '. A job of another kind is no duplicate: choose another id' or '')
end

-- Stages the new jobs of a completion, in their order. Returns the text about skipped ones, or ''.
local function enqueue(item)
  if item.jobs == 0 then
    return ''
  end
  local first, fields, taken = item.jobs_at, {}, {}
  for i = 1, item.jobs do
    local from = first + PER_JOB * (i - 1)
    fields[i] = classes[ARGV[from]].prefix .. ARGV[from + 1]
  end
  local ids = hmget(IDS, fields)
  local jobs_set, ids_set = stage(JOBS, 'hash').set, stage(IDS, 'hash').set
  local largest, lookalikes, indexes, left, n, m = 0, false, {}, {}, #jobs_set, #ids_set
  for i = 1, item.jobs do
    local from, field = first + PER_JOB * (i - 1), fields[i]
    local class, id = classes[ARGV[from]], ARGV[from + 1]
    local other = taken[field] and 'not ended' or ((ids[i] or class.numbered) and in_the_way(item, class, id, ids[i]))
    if other then
      local kind = (taken[field] or stored(ids[i] or rid_in(class, id)) or class.place).kind
      left.is_conflict = left.is_conflict or string.gsub(kind, '%.%-$', '') ~= string.gsub(class.place.kind, '%.%-$', '')
      left[#left + 1] = field .. ' (' .. other .. ')'
    elseif class.shard then
      local letter = (ids[i] == item.rid or was_enqueued_by(item.rid, field)) and 'c' or 'n'
      local record = class.before .. id .. class.after .. ARGV[from + 2]
      local past = class.due < NOW_MS and cmsgpack.pack(past_text(past_fresh(0, 0, class.due_text, '0'))) or ''
      post(KEYS[#KEYS - 1], class.shard, item.has_posted and letter or string.upper(letter), past, record)
      taken[field], item.has_posted = class.place, true
    else
      taken[field], sequence = class.place, sequence + 1
      local rid = string.format('%014.0f', sequence)
      local record = class.before .. id .. class.after .. ARGV[from + 2]
      local member = new_member(rid, class.due, NOW_MS)
      record = ids[i] and record_with(record, 'hourhand.follows', follows(stored(ids[i]), item.rid)) or record
      jobs_set[n + 1], jobs_set[n + 2], n = rid, record, n + 2
      ids_set[m + 1], ids_set[m + 2], m = field, rid, m + 2
      if #record > largest then
        largest = #record
      end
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
  if largest > tonumber(redis.call('HGET', META, 'record_max') or '0') then
    hset(META, 'record_max', digits(largest))
  end
  if lookalikes then
    hset(META, 'lookalikes', '1')
  end
  for _, place in ipairs(places) do
    if place.new then
      hincr(TOTALS, place.queue .. ':enqueued', place.new)
    end
  end
  if item.goes_on then
    -- The end of the job must see that its id belongs to a new job.
    flush()
  end
  return #left > 0 and left_out_text(left) or ''
end

local function event_of(attempt, event)
  local kind = string.sub(event, 1, 1)
  return kind .. attempt .. '\31' .. (kind == 'E' and NOW_US .. '\31' or '') .. string.sub(event, 2)
end

-- Writes the time of a run's first step into its record: see runner/crates/core/src/job/hidden.rs.
local function mark_stepped(lease)
  local record = redis.call('HGET', JOBS, lease.rid) or ''
  local completed = tonumber(record_value(record, 'hourhand.completed_us') or '') or 0
  if (tonumber(record_value(record, 'hourhand.stepped_us') or '') or 0) <= completed and record_parse(lease.rid, record) then
    -- A staged record would count as a new job. The checks of `flush` must come before this write.
    flush()
    record = record_with(record, 'hourhand.stepped_us', digits(math.max(NOW_US, completed + 1)))
    redis.call('HSET', JOBS, lease.rid, record)
    hset(META, 'record_max', digits(math.max(#record, tonumber(redis.call('HGET', META, 'record_max') or '') or 0)))
    lease.record_bytes = #record
  end
end

-- Stages the end of a job, or its return to its lane. Returns false if the job keeps no trace of it.
local function settle(item, lease, why, note)
  local text, recall = redis.call('HGET', PAST, item.rid), redis.call('HGET', RECALLS, item.rid)
  local past = text and past_parse(text) or past_fresh(lease.max, lease.crashes, lease.due, lease.order)
  local conflicts = why and #string.match(past.session, '^' .. CONFLICTED .. '*') or 0
  local marks = why and string.rep(CONFLICTED, math.min(conflicts, CONFLICTS_COUNTED) + 1) or ''
  past.session, past.token, past.max = marks .. lease.session, lease.token, lease.max
  past.attempt, past.crashes, past.due = lease.attempt, lease.crashes, lease.due
  if note ~= '' and string.sub(item.event, -1) ~= '\31' then
    -- The runner has a note of its own.
    note = '; ' .. note
  end
  past_event(past, event_of(lease.attempt, why and item.conflict .. why or item.event .. note))
  hdel(RUNNING, lease.rid)
  if recall then
    hdel(RECALLS, lease.rid)
  end
  hincr(TOTALS, lease.queue .. ':running', -1)
  hincr(HOLDERS, lease.session, -1)
  if not why and not item.step_due then
    hincr(TOTALS, lease.queue .. ':completed', 1)
    past.result = item.result
    return finish(item.lane, lease, past, 'c', item.policy)
  elseif recall == lease.session .. ' ' .. lease.token .. ' c' then
    past_note(past, 'cancelled')
    return finish(item.lane, lease, past, 'x', item.policy)
  end
  -- The run came to its end, so its crashes in a row are over (rule 11).
  past.attempt, past.crashes, past.state = math.max(lease.attempt - 1 - lease.crashes, 0), 0, 'w'
  if not why then
--- @include logs
    logs_mark(logs_read(lease.rid))
    past.attempt, past.due = 0, item.step_due
  elseif conflicts > 0 then
    local ms = CONFLICT_MS * 2 ^ math.min(conflicts, CONFLICTS_COUNTED)
    past.due = digits(NOW_MS + ms + tonumber(lease.token) % ms * SPREAD % ms)
  end
  hset(PAST, lease.rid, past_text(past))
  wait_in(item.lane[part_of(lease.priority, past.crashes)], item.lane.name, past.due,
    member_long(past.order, lease.rid, past.attempt, past.crashes))
  return true
end

-- The answer for a completion whose lease is gone: what an earlier call did.
local function known(item)
  local text = redis.call('HGET', PAST, item.rid)
  local past = text and past_parse(text)
  if past and past.token == item.token then
    if past.session == item.session then
      return 'D'
    elseif string.match(past.session, '^' .. CONFLICTED .. '+(.*)$') == item.session then
      return 'C'
    end
  end
  return 'S'
end

-- A function of its own, because Lua allows 200 local variables in each, and the includes use most of the script's.
local function commit_all()
  -- The answers of this call by lease, because a removed job keeps no trace.
  local answers, notes, told, volatile, stale = {}, {}, {}, false, 0
  for n, item in ipairs(completions) do
    local lease, owner = lease_of(item), item.rid .. ' ' .. item.session .. ' ' .. item.token
    if not lease then
      answers[n] = told[owner] or known(item)
      stale = stale + (answers[n] == 'S' and 1 or 0)
    else
      local values, why = judge(item)
      local note = ''
      if values and item.step_due then
        mark_stepped(lease)
      end
      if values then
        note = enqueue(item)
        change(item, values)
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
      redis.call('SET', SEQ, digits(sequence))
      for _, place in ipairs(places) do
        if place.new then
          redis.call('SADD', LANES, place.name)
          place.new = nil
        end
      end
      drop_empty_holders({ [lease.session] = true })
      retain()
      publish_heads()
    end
  end
  if stale > 0 then
    hincr(META, 'stale', stale)
    flush()
  end
  local answer = table.concat(answers) .. table.concat(notes)
  if volatile or stale > 0 then
    redis.call('SET', once, answer, 'EX', ARGV[1])
  end
  return answer
end

return commit_all()
