#!lua flags=allow-oom
-- offer: restores jobs that a runner has in flight, after this store has lost data.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  lanes; then for each job: lane, record id, session, token, attempt, max_attempts, crashes, due_ms, id,
--       enqueued_ms, priority (h n l), its record up to its id, its record from after its id
-- Returns for each job: kept, restored or taken; record id
--
-- A job is recognised by its queue, kind, id and time of enqueue, because a store that has gone back gives numbers out
-- again. A waiting job without an attempt since is leased again. An unknown job is made again, with its old number if
-- that is free; the sequence continues after it. A job that has ended, or that another runner has, stays as it is.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include member
--- @include record
--- @include past
--- @include lanes
--- @include job
--- @include holders
--- @include leased
--- @include order
--- @include record_text

local lanes = lanes_read(arguments)
local before = sequence_read()
local sequence = before
local reply, used, leased, taken_ids, known_lanes = {}, {}, {}, {}, {}
-- Foreign data under this must show before the first write.
redis.call('SCARD', KEY.lanes)

local function read_offer()
  local lane = lanes[arguments.number()]
  local rid, session, token, attempt, max, crashes, due, id, enqueued, priority, head, rest = arguments.texts(12)
  local offer = {
    lane = lane, rid = rid, session = session, token = token, attempt = tonumber(attempt), max = tonumber(max),
    crashes = tonumber(crashes), due = due, id = id, enqueued = tonumber(enqueued), priority = priority, head = head, rest = rest,
  }
  offer.owner = offer.session .. ' ' .. offer.token .. ' '
  offer.field = offer.lane.queue .. '/' .. offer.id
  offer.options = string.match(rest, '^\31%w+\31%w*\31([^\31]*)')
  return offer
end

-- Record id and random part of an id that looks like a generated one.
local function made_id(id)
  local number, suffix = string.match(id, '^([1-9]%d*)%-(%w%w%w%w%w)$')
  if number and #number <= 14 then
    return string.rep('0', 14 - #number) .. number, suffix
  end
end

-- The job with this record id, if it has the offered id; and whether it is the offered job.
local function with_id(offer, rid)
  local job = rid and job_load(rid)
  if not job or job.queue ~= offer.lane.queue then
    return nil, false
  end
  local id = job.id ~= '' and job.id or (string.gsub(rid, '^0+', '')) .. '-' .. job.suffix
  if id ~= offer.id then
    return nil, false
  end
  return job, job.kind == offer.lane.kind and job.enqueued == offer.enqueued
end

-- A cancel means the id. So one that came after the loss also ends the offered job.
local function has_ended_before(job, offer)
  if job.lease or job.letter == 'w' or job.enqueued >= offer.enqueued or is_same_row(job.options, offer.options) then
    return false
  end
  return job.letter ~= 'x' or math.floor((job.past.marks.cancelled_us or NOW_US) / 1000) <= offer.enqueued
end

-- The offered job, or nil and whether another job has its id. A job that had ended before the offered one was enqueued
-- does not count, unless both are from one outbox row.
local function find(offer)
  local job, same = with_id(offer, offer.rid)
  local value = not same and redis.call('HGET', KEY.ids, offer.field)
  if value then
    local _, due, forget = entry_remembered(value)
    if forget and tonumber(forget) > NOW_MS and (tonumber(due) >= offer.enqueued or due == offer.due) then
      return nil, true
    elseif not forget then
      job, same = with_id(offer, entry_record(value))
    end
  elseif not same then
    job, same = with_id(offer, (made_id(offer.id)))
  end
  if same then
    return job, true
  end
  return nil, job ~= nil and not has_ended_before(job, offer)
end

local function lease(offer, rid, order, member, record)
  leased[rid] = offer.owner
  if string.sub(offer.lane.kind, -2) == KEYED then
    pending.taking[rid] = gates().of(rid, record)
  end

  local lane = { queue = offer.lane.queue, kind = offer.lane.kind, max = offer.max }
  local part = part_of(offer.priority, offer.crashes)
  local restored = { attempt = offer.attempt, max = offer.max, crashes = offer.crashes, order = order, priority = offer.priority }
  local text = assert(lease_text(offer.session, tonumber(offer.token), lane, part, rid, member, offer.due, record, restored))

  hset(KEY.running, rid, text)
  hincr(KEY.holders, offer.session, 1)
  hincr(KEY.totals, offer.lane.queue .. ':running', 1)
  return 'restored', rid
end

local function next_number()
  sequence = sequence + 1
  return order_of(sequence)
end

-- A record id for a job that is made again, and its place in the order.
local function numbers_for(rid)
  local free = not used[rid] and redis.call('HEXISTS', KEY.jobs, rid) == 0 and redis.call('HEXISTS', KEY.past, rid) == 0
    and redis.call('HEXISTS', KEY.running, rid) == 0
  if not free then
    local number = next_number()
    return number, number
  elseif tonumber(rid) > before then
    sequence = math.max(sequence, tonumber(rid))
    return rid, rid
  end
  -- Places come from the same sequence, so another job may have this one.
  return rid, next_number()
end

local function make(offer)
  local rid, order = numbers_for(offer.rid)
  used[rid], used[order] = true, true
  local number, suffix = made_id(offer.id)
  local own = number == rid
  local record = record_changed(offer.head .. offer.rest, { id = own and generated_id_text(suffix) or offer.id })
  hset(KEY.jobs, rid, record)
  taken_ids[offer.field] = true
  if not own then
    hset(KEY.ids, offer.field, rid)
    if number then
      hset(KEY.meta, 'lookalikes', '1')
    end
  end
  local past = past_fresh(offer.max, offer.crashes, offer.due, order)
  past.attempt = offer.attempt - 1
  past_note(past, 'restored', '', '', 'the store had lost it')
  hset(KEY.past, rid, past_text(past))
  hincr(KEY.totals, offer.lane.queue .. ':enqueued', 1)
  known_lanes[offer.lane.name] = true
  return lease(offer, rid, order, member_long(order, rid, past.attempt, past.crashes), record)
end

local function take(offer)
  local owner = leased[offer.rid] or redis.call('HGET', KEY.running, offer.rid)
  if owner and string.sub(owner, 1, #offer.owner) == offer.owner then
    return 'kept', offer.rid
  end
  local job, other = find(offer)
  if job and leased[job.rid] then
    return leased[job.rid] == offer.owner and 'kept' or 'taken', job.rid
  elseif not job then
    if other or taken_ids[offer.field] then
      return 'taken', ''
    end
    return make(offer)
  elseif job.lease then
    return job.lease.session .. ' ' .. job.lease.token .. ' ' == offer.owner and 'kept' or 'taken', job.rid
  elseif job.leased or not job.readable or job.letter ~= 'w' or job.past.attempt >= offer.attempt then
    return 'taken', ''
  end
  zrem(offer.lane[job.part], job.member)
  -- An operator may have moved it since the claim.
  offer.due = digits(job.due)
  return lease(offer, job.rid, job.past.order, job.member, job.record)
end

while arguments.remain() do
  local answer, rid = take(read_offer())
  reply[#reply + 1], reply[#reply + 2] = answer, rid
end
flush()
if sequence > before then
  sequence_write(sequence)
end
for lane in pairs(known_lanes) do
  redis.call('SADD', KEY.lanes, lane)
end
return reply
