-- The indexes of finished jobs, and removing a record with what belongs to it.
-- lua/README.md has the format of their entries.
--- @include stage
--- @include gates
--- @include ids
--- @include attached

local DONE = { c = 5, x = 6, d = 7 }
-- The name in `sizes`, after that of a finished index, of how long its jobs are kept.
local AGES = ':age'

local function done_member(past, rid, id)
  local member = rid .. ':' .. past.bytes .. ':' .. past.expire
  if id ~= '' then
    member = member .. ':' .. past.due .. ':' .. past.forget .. ':' .. id
  end
  return member
end

local function done_parse(member)
  local rid, bytes, expire, at = string.match(member, '^(%d+):(%d+):(%d+)()')
  if not rid then
    return nil
  end
  local due, forget, id = string.match(member, '^:(%d+):(%d+):(.*)$', at)
  return { rid = rid, bytes = tonumber(bytes), expire = tonumber(expire), due = due, forget = forget, id = id or '' }
end

-- What a finished job counts in the bytes of retention, and how much of that is logs and journals.
local function job_bytes(job, past)
  local PAST_COST = 128

  local attached = attached_bytes({ job.rid })[job.rid] or 0
  return job.record_bytes + #past.tail + #past.result + PAST_COST + attached, attached
end

-- Stages the removal of one list of logs or journals, with its entries. Foreign data in the place of the journals' index
-- stops no job.
local function drop_attached(key, rid, fields)
  local is_indexed = key == KEY.journals and (staged[KEY.journal_ages] or type(redis.pcall('ZCARD', KEY.journal_ages)) == 'number')
  fields[#fields + 1] = rid
  for _, field in ipairs(fields) do
    hdel(key, field)
    if is_indexed then
      zrem(KEY.journal_ages, field)
    end
  end
end

-- Stages the removal of a job's logs, progress and journals.
local function drop_logs(rid)
  each_attached({ rid }, drop_attached)
end

-- Stages the removal of a job's record, with its past and all that `drop_logs` removes.
local function drop_job(rid)
  hdel(KEY.jobs, rid)
  hdel(KEY.past, rid)
  drop_logs(rid)
end

-- Stages the removal of one entry of a finished index with everything that belongs to it.
local function drop_done(lane, state, member, entry)
  zrem(lane[DONE[state]], member)
  hincr(KEY.sizes, lane.done .. ':' .. state, -entry.bytes)
  drop_job(entry.rid)
  return drop_id(lane.queue, entry.id, entry.rid, state, entry.due or '0', entry.forget or '0')
end

local function may_hold_keys(lane, state)
  return state == 'd' and string.sub(lane.kind, -2) == KEYED
end

-- Whether retention spares a job: it is a dead letter that holds its ordering key, and jobs wait behind it.
local function is_spared(lane, state, rid)
  if not rid or not may_hold_keys(lane, state) then
    return false
  end
  local gate = string.match('\30' .. (redis.call('HGET', KEY.holds, rid) or ''), '\30!([^\30]+)')
  return gate and redis.call('ZLEXCOUNT', KEY.lines, '[' .. gate .. '\31', '(' .. gate .. ' ') > 0
end

-- Counts the dead letters that retention has removed.
local function count_dropped(batch)
  if batch.dropped > 0 then
    hincr(KEY.totals, batch.lane.queue .. ':dropped', batch.dropped)
    batch.dropped = 0
  end
end
