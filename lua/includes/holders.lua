-- Which job holds an id, and which earlier jobs of that id it waits for.
--- @include clock
--- @include metadata
--- @include marks
--- @include record
--- @include record_text

-- The options of a record with this pair in their metadata, and all pairs. nil removes the pair. Unreadable metadata counts as none.
local function options_with(options, name, value)
  local ok, old = pcall(cjson.decode, meta_in(options) or '[]')
  local meta = {}
  for _, pair in ipairs(ok and type(old) == 'table' and old or {}) do
    meta[#meta + 1] = type(pair) == 'table' and pair[1] ~= name and pair or nil
  end
  meta[#meta + 1] = value and { name, value }
  local all = options == '' and '' or '\30' .. options
  local from, to = string.find(all, '\30m[^\30]*')
  from = from or string.find(all, '\30s') or #all + 1
  return string.sub(string.sub(all, 1, from - 1) .. '\30m' .. cjson.encode(meta) .. string.sub(all, to and to + 1 or from), 2), meta
end

-- The same for a record. Without a value, it stays as it is.
local function record_with(record, name, value)
  if not value then
    return record
  end
  local options = string.match(record, '^' .. string.rep('[^\31]*\31', 6) .. '([^\31]*)')
  return record_changed(record, { options = options_with(options, name, value) })
end

-- A stored job, with the texts of its past and lease; nil if its record is missing or damaged.
local function stored(rid, record)
  local RECORD_HEADER = '^(%d*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(%w+)\31(%w*)\31([^\31]*)'

  record = record or redis.call('HGET', KEY.jobs, rid)
  local _, queue, kind, id, enqueued, delay, options = string.match(record or '', RECORD_HEADER)
  if not queue then
    return nil
  end
  local past, lease, accepted = redis.call('HGET', KEY.past, rid), redis.call('HGET', KEY.running, rid), tonumber(enqueued, 36)
  local letter, due = string.match(past or '', '^(%a) %d+ %d+ %d+ (%d+)')
  return {
    rid = rid, queue = queue, kind = kind == '' and queue or kind, id = id, accepted = accepted, options = options, past = past,
    marks = marks_of(past), lease = lease, letter = lease and 'r' or letter or 'w',
    due = tonumber(string.match(lease or '', '^%S+ %d+ %d+ %d+ %d+ (%d+)') or due or accepted + (tonumber(delay, 36) or 0)),
  }
end

-- The job that took an id last, even if the id is free by now; nil if its record is gone. `entry` is the id's entry in
-- `ids`, and `record` is the job's record if that is only staged.
local function last_holder(entry, record)
  local rid = entry_record(entry)
  return rid and stored(rid, record)
end

-- The time in ms that `hourhand.deadline` or `hourhand.expires_in` of a job means.
local function time_of(job, name)
  local sign, ms = string.match(meta_value(meta_in(job.options), name) or '', '^(@?)%+?(%d+)$')
  return ms and ms + (sign == '' and job.accepted or 0)
end

-- Whether no further attempt of a job starts. A job that runs goes by the time of its claim.
-- runner/crates/core/src/job/deadline.rs has the same rule.
local function has_expired(job)
  local start = lease_runs(job.lease) and tonumber(string.match(job.lease, '^%S+ %d+ %d+ %d+ %d+ %d+ %d+ (%d+)')) or NOW_MS
  if (time_of(job, 'hourhand.deadline') or start) < start then
    return true
  end
  local expires = time_of(job, 'hourhand.expires_in')
  return expires and expires < start and not job.marks.started and not job.marks.requeued_us
    and (job.due <= expires or meta_value(meta_in(job.options), 'hourhand.follows'))
end

-- A job that has crashed may have done its work without a receipt.
local function may_have_written(job)
  local crashes = tonumber(string.match(job.past or '', '^%a %d+ %d+ (%d+)') or 0)
  return crashes > 0 or job.marks.unconfirmed or meta_value(meta_in(job.options), 'hourhand.stepped_us')
end

-- Whether a job has given up its id before the usual time. A number of milliseconds counts from its enqueue.
--
-- An expired job that may have a receipt can still complete, so only the runner that ends it frees its id.
local function frees_id(job)
  local id_until = meta_value(meta_in(job.options), 'hourhand.id_until')
  if not string.find(job.letter, '[cdx]') and has_expired(job) and not may_have_written(job) then
    return true
  elseif string.find(job.letter, '[cdx]') then
    local ms = tonumber(id_until or '')
    return id_until and (not ms or job.accepted + ms <= NOW_MS)
  end
  return id_until == 'started' and (lease_runs(job.lease) or job.marks.started)
end

local function may_run(job)
  return job.letter == 'r' or job.letter == 'w' and not has_expired(job)
end

-- The record ids of the jobs that had this one's id before it, and may still run.
local function earlier_jobs(job)
  local rids = {}
  for number in string.gmatch(meta_value(meta_in(job.options), 'hourhand.follows') or '', '%d+') do
    local other = stored(string.format('%014.0f', number))
    -- In another shard, the number is that of another job.
    if other and other.rid < job.rid and other.queue == job.queue and other.id == job.id and may_run(other) then
      rids[#rids + 1] = other.rid
    end
  end
  return rids
end

-- `hourhand.follows` of a new job that takes its id from `holder`; nil for none. `ending` is a record id to leave out.
local function follows(holder, ending)
  if not (holder and holder.rid) then
    return nil
  end

  -- A holder of this call isn't stored yet, and the jobs that it follows may not be. Its own list is still right.
  local inherited = meta_value(meta_in(holder.options), 'hourhand.follows')
  local is_staged = inherited and redis.call('HEXISTS', KEY.jobs, holder.rid) == 0
  local numbers = is_staged and { inherited } or {}

  local rids = is_staged and {} or earlier_jobs(holder)
  rids[#rids + 1] = may_run(holder) and holder.rid or nil
  for _, rid in ipairs(rids) do
    numbers[#numbers + 1] = rid ~= ending and string.match(rid, '^0*(.*)') or nil
  end
  return numbers[1] and table.concat(numbers, ' ')
end

-- Whether one row of an outbox table has made both jobs, by the options of their records.
local function is_same_row(options, other)
  local row = meta_value(meta_in(options), 'hourhand.outbox_row')
  return row and row == meta_value(meta_in(other), 'hourhand.outbox_row')
end

-- Whether a new event takes its id from another job, whether it follows that job, and whether it is refused while that job
-- has the id. Both are records, and a remembered id has none. runner/crates/core/src/steps/event.rs has the same rule.
local function event_takes_id(record, holder)
  local WAITING_EVENTS_MAX = 100

  local name, to = record_value(record, 'hourhand.event'), record_value(record, 'hourhand.to')
  if not (name and to) then
    return false
  elseif not holder then
    return true, false
  end

  local kind, payload = kind_and_payload(record)
  local holder_kind, holder_payload = kind_and_payload(holder)
  local holder_name = record_value(holder, 'hourhand.event')

  local has_other_address = holder_name ~= name or record_value(holder, 'hourhand.to') ~= to
  local is_further_event = holder_payload ~= payload and not record_value(record, 'hourhand.event_id')
  local _, earlier_events = string.gsub(record_value(holder, 'hourhand.follows') or '', '%d+', '')
  if is_further_event and not has_other_address and earlier_events + 1 >= WAITING_EVENTS_MAX then
    return false, false, true
  end
  return kind == holder_kind and (has_other_address or is_further_event), holder_name ~= nil
end
