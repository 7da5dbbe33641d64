#!lua flags=allow-oom
-- arrive: takes entries of another shard's outbox (see includes/outbox.lua), each once. `meta` has the number of the last
-- one under `arrived:<shard>`, so they must come in order, and without a gap.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); outbox, the once key
-- ARGV  seconds for which the answer is kept; the shard that they come from; an entry that must have arrived, or
--       0; lanes; then for each: the entry, and '' if it belongs here, `-` if a job in another shard has its id, or the
--       shard in which it belongs by now
-- Returns `queue/id` of the new jobs that were skipped, because other jobs have their ids, each in a line
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include member
--- @include lanes
--- @include waiting
--- @include finish
--- @include name
--- @include order
--- @include outbox
--- @include follow_ups

local OUTBOX, ONCE = KEYS[#KEYS - 1], KEYS[#KEYS]
local once_seconds, from_shard, must_have_arrived = arguments.texts(3)
local ARRIVED = 'arrived:' .. from_shard
local answered = redis.call('GET', ONCE)
if answered then
  return answered
end
local _, lanes = lanes_read(arguments)
local arrived = tonumber(redis.call('HGET', KEY.meta, ARRIVED) or '0')
if arrived < tonumber(must_have_arrived) then
  return { err = 'HOURHAND_GAP earlier jobs of the outbox were lost here, and must come first' }
end
local sequence, skipped = sequence_read(), {}
-- By `queue/id`: the jobs that this call has staged.
local taken = {}
-- Foreign data must show before the first write.
redis.call('SCARD', KEY.lanes)

local function create(job, record, more, field)
  sequence = sequence + 1
  local rid, lane = order_of(sequence), lanes[job.queue .. ':' .. job.kind]
  local text, logs = cmsgpack.unpack(more)
  local past = text and past_parse(text)
  hset(KEY.jobs, rid, record)
  if field then
    taken[field] = { rid = rid, record = record }
    hset(KEY.ids, field, rid)
    if string.find(job.id, '^[1-9]%d*%-%w%w%w%w%w$') then
      hset(KEY.meta, 'lookalikes', '1')
    end
  end
  for name, log in pairs(logs or {}) do
    hset(KEY.logs, rid .. name, log)
  end
  if past then
    past.order = rid
    wait_with_past(lane, rid, job.priority, past)
  else
    wait_in(lane[part_of(job.priority, 0)], lane.name, digits(job.enqueued + job.delay), rid)
  end
end

-- The job that has this one's id here, as `owner_of` returns it.
local function owner_here(job, field)
  local value = redis.call('HGET', KEY.ids, field)
  local number = not value and (string.match(job.id, '~(%d+)$') or string.match(job.id, '^(%d+)%-%w%w%w%w%w$'))
  if number then
    local rid = string.sub(string.rep('0', 14) .. number, -14)
    value = rid_named(job.queue, job.id, rid)
    if value and string.find(job.id, '~', 1, true) then
      return { rid = rid }
    end
  end
  return taken[field] and {} or value and owner_of(value)
end

-- Decides about a new job whose id is taken, here or in another shard. Returns whether it is skipped.
local function contest(letter, more, record, is_taken)
  local RULES = { u = '', j = 'reject', r = 'replace', s = 'reschedule' }

  local job, rule = record_parse('', record), RULES[letter] or 'keep'
  if is_taken and rule == 'keep' then
    return true
  end
  local past = cmsgpack.unpack(more)
  local due = past and tonumber(past_parse(past).due) or job.enqueued + job.delay

  flush()
  sequence_write(sequence)
  local disposition = enqueue_contested({ record = record, due = due, on_conflict = rule, is_conflict = is_taken }, lanes)
  sequence, taken = sequence_read(), {}
  return disposition == 'kept' or disposition == 'conflict'
end

local function arrive(letter, more, record, is_taken)
  local job = record_parse('', record)
  local field = job.queue .. '/' .. job.id
  local owner = owner_here(job, field)
  local staged = taken[field] or {}
  local event_takes, event_follows = false, false
  if owner then
    event_takes, event_follows = event_takes_id(record, staged.record or owner.rid and redis.call('HGET', KEY.jobs, owner.rid))
  end

  if letter == 'm' or letter == 'l' then
    -- It was acknowledged, so it stays even if its id is taken. But a shard that has lost data may send it again.
    if not (owner and owner.rid and redis.call('HGET', KEY.jobs, owner.rid) == record) then
      create(job, record, more, letter == 'm' and not owner and field)
      -- The shard that it comes from has counted it. This makes its queue known here.
      hincr(KEY.totals, job.queue .. ':enqueued', 0)
    end
  elseif is_taken or owner and not event_takes and not (owner.state and letter == 'c') then
    skipped[#skipped + 1] = contest(letter, more, record, is_taken) and field or nil
  else
    local holder = staged.rid or redis.call('HGET', KEY.ids, field)
    local earlier = (event_follows or not event_takes) and follows(last_holder(holder, staged.record))
    local is_debounce = earlier and (letter == 'r' or letter == 's')
    record = record_with(record_with(record, 'hourhand.follows', earlier), 'hourhand.supersedes', is_debounce and '1')
    create(job, record, more, field)
    hincr(KEY.totals, job.queue .. ':enqueued', 1)
  end
end

while arguments.remain() do
  local entry, shard = arguments.texts(2)
  local number, letter, length, from = string.match(entry, '^(%d+) %d+ (%a) (%d+)\n()')
  if tonumber(number) > arrived then
    arrived = tonumber(number)
    local more, record = string.sub(entry, from, from + length - 1), string.sub(entry, from + length)
    if tonumber(shard) then
      post(OUTBOX, shard, string.upper(letter), more, record)
    else
      arrive(string.lower(letter), more, record, shard == '-')
    end
  end
end
hset(KEY.meta, ARRIVED, digits(arrived))
flush()
sequence_write(sequence)
publish_heads()
local answer = table.concat(skipped, '\n')
redis.call('SET', ONCE, answer, 'EX', once_seconds)
return answer
