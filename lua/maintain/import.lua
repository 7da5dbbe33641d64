#!lua
-- import: the writes of a copy from another store. `Put` in runner/crates/store/src/maintain/copy/items.rs has their meaning.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua); then the entries of buckets
-- ARGV  lanes; then for each item the count of its arguments, its letter, and the parameters of its function below
-- Returns for each item 1, or 0 if it has not found what it expects
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include member
--- @include record
--- @include past
--- @include lanes
--- @include waiting
--- @include finish
--- @include job
--- @include state
--- @include logs

local lanes, by_name = lanes_read(arguments)
local put, known_lanes, buckets, batches = {}, {}, {}, {}
-- Foreign data under this must show before the first write.
redis.call('SCARD', KEY.lanes)

-- The record of the job that has an id, and how that has ended.
local function owner_with_record(field)
  local owner = owner_of(redis.call('HGET', KEY.ids, field) or '') or {}
  return owner.rid, owner.state
end

local function note_lookalike(id)
  if string.find(id, '^[1-9]%d*%-%w%w%w%w%w$') then
    hset(KEY.meta, 'lookalikes', '1')
  end
end

-- Stages the removal of a job whose record is written again.
local function make_way(job)
  local lane = by_name[job.queue .. ':' .. job.kind]
  if job.letter == 'w' then
    zrem(lane[job.part], job.member)
  else
    local member = done_member(job.past, job.rid, job.id)
    zrem(lane[DONE[job.letter]], member)
    hincr(KEY.sizes, lane.done .. ':' .. job.letter, -job.past.bytes)
    -- A dead letter gives its key back.
    pending.taking[job.rid] = ''
  end
  hdel(KEY.past, job.rid)
  drop_logs(job.rid)
  drop_id(job.queue, job.id, job.rid)
end

-- `past_of_job` is '' for none. `marks` has i if it has its id, the letters of export.lua, and o if it is written over a
-- job with this last event. Attempt and text of each log follow.
function put.j(lane, rid, record, past_of_job, ended_ms, progress, marks, id_from, last_event, ...)
  local job, past, old = record_parse(rid, record), past_parse(past_of_job), job_load(rid)
  local field, has_id = job.queue .. '/' .. job.id, string.find(marks, 'i')
  local owner, has_ended = owner_with_record(field)
  if (has_id and owner and not has_ended and owner ~= rid and owner ~= id_from) or not old ~= not string.find(marks, 'o') then
    return false
  elseif old then
    -- With an empty last event, this is the whole history.
    if old.leased or not old.readable or string.sub(old.past.tail, -#last_event) ~= last_event then
      return false
    end
    make_way(old)
  end
  lane = lanes[tonumber(lane)]
  known_lanes[lane.name] = true
  hset(KEY.jobs, rid, record)
  if has_id then
    note_lookalike(job.id)
    hset(KEY.ids, field, rid)
  end
  if past then
    hset(KEY.past, rid, past_of_job)
  end
  local logs, attempts = { ... }, {}
  for i = 1, #logs, 2 do
    attempts[#attempts + 1] = logs[i]
    hset(KEY.logs, rid .. ':' .. logs[i], logs[i + 1])
  end
  if logs[1] or progress ~= '' then
    logs_list({ rid = rid, numbers = attempts, progress = progress })
  end
  if not past or past.state == 'w' then
    local member = past and member_long(past.order, rid, past.attempt, past.crashes) or rid
    local due = past and past.due or digits(job.enqueued + job.delay)
    wait_in(lane[part_of(job.priority, past and past.crashes or 0)], lane.name, due, member)
    pending.moving_in[rid] = { is_first = string.find(marks, 'f'), is_member = string.find(marks, 'm') }
    return true
  end
  if string.find(marks, 'h') then
    pending.taking[rid] = gates().kept_when_dead(gates().of(rid, record))
  end
  local name = lane.done .. ':' .. past.state
  zadd(lane[DONE[past.state]], ended_ms, done_member(past, rid, job.id))
  hincr(KEY.sizes, name, past.bytes)
  -- The ages in this index come from the source's settings, so there is no single age any more.
  hset(KEY.sizes, name .. AGES, 'm')
  return true
end

function put.i(queue, id, state, due, forget, summary)
  if owner_with_record(queue .. '/' .. id) then
    return false
  end
  note_lookalike(id)
  remember(queue .. '/' .. id, state, due, forget, summary)
  return true
end

-- `kinds` are separated by spaces. The numbers to add to its totals follow.
function put.q(queue, kinds, ...)
  for kind in string.gmatch(kinds, '%S+') do
    known_lanes[queue .. ':' .. kind] = true
  end
  for i, name in ipairs({ 'enqueued', 'completed', 'failed', 'dropped' }) do
    local more = tonumber((select(i, ...)))
    if more > 0 then
      hincr(KEY.totals, queue .. ':' .. name, more)
    end
  end
  return true
end

-- `place` is that of the bucket's entries in KEYS. Without a value, the entry is deleted.
function put.s(name, place, field, over, version, value)
  local key = KEYS[tonumber(place)]
  if not buckets[name] then
    expect('hash', key)
    expect('hash', KEY.holdings)
    buckets[name] = bucket_open(name, key)
  end
  local old = redis.call('HGET', key, field)
  if (entry_parse(old) or '0') ~= over then
    return false
  end
  bucket_put(buckets[name], field, old, version, value)
  return true
end

function put.b(name, state, ...)
  batches[name] = { state, { ... } }
  return true
end

local reply = {}
while arguments.remain() do
  local count = arguments.number()
  local letter = arguments.text()
  reply[#reply + 1] = put[letter](arguments.texts(count - 1)) and 1 or 0
end
for _, bucket in pairs(buckets) do
  bucket_close(bucket)
end
flush()
for name, batch in pairs(batches) do
  gates().batches.set_batch('b/' .. name, unpack(batch))
end
for lane in pairs(known_lanes) do
  redis.call('SADD', KEY.lanes, lane)
end
publish_heads()
return reply
