#!lua flags=allow-oom
-- examine: checks jobs, entries of indexes and leases, each as it is at this moment, and repairs them.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua), then the quarantine
-- ARGV  1 to repair else 0; lanes; then four for each item:
--         `entry`, lane, part of the lane (1 to 7), member
--         `lease`, lane or 0 when the caller cannot read it, record id, the lease as the caller saw it
--         `record`, lane or 0 when the caller cannot read it, record id, the record up to its payload as the caller saw
--         it
-- Returns for each finding: check, place, message, what was done or ''
--
-- A job's place follows from its record, its past and its lease. An entry elsewhere is removed, and a job without a
-- place gets it. Both happen here, in one step, so no claim sees a job twice.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include lease
--- @include member
--- @include record
--- @include lanes
--- @include waiting
--- @include finish
--- @include job
--- @include finding
--- @include damaged

KEY.quarantine = KEYS[#KEYS]
local mends = arguments.text() == '1'
local lanes = lanes_read(arguments)
local DUE_PARTS = 4
local PREFIX = #KEY.seq - 3
local listed, unlisted, held_by, astray = {}, {}, {}, {}

local function key_name(key)
  return string.sub(key, PREFIX + 1)
end

local function label(job)
  local id = job.id ~= '' and job.id or (string.gsub(job.rid, '^0+', '')) .. '-' .. (job.suffix or '')
  return 'job ' .. id .. ' of queue ' .. job.queue
end

-- The index, member and due time of a job without a lease. Only its entry has the end of a finished job.
local function place_of(job, lane)
  if job.letter == 'w' then
    return lane[job.part], job.member, job.due
  end
  local member = done_member(job.past, job.rid, job.id)
  return lane[DONE[job.letter]], member, nil
end

-- Stages a job's entry, unless it exists.
local function put_back(job, lane, ended)
  local key, member, due = place_of(job, lane)
  if redis.call('ZSCORE', key, member) then
    return
  elseif due then
    wait_in(key, lane.name, digits(due), member)
  else
    zadd(key, ended or NOW_TEXT, member)
  end
end

-- Whether a job's past can be read, or it has none.
local function past_is_sound(job)
  return job.readable and (job.letter == 'w' or DONE[job.letter] ~= nil)
end

local ASIDE = { [KEY.orphans] = 'moved to the orphans', [KEY.malformed] = 'moved to the malformed entries' }

-- Stages the removal of an entry from its index.
local function entry_out(lane, part, member, score, where)
  local key = lane[part]
  zrem(key, member)
  keep_damaged(where, key_name(key), score, member)
  return ASIDE[where]
end

-- Stages a job with its past for the quarantine. It must not run, because it may have ended.
local function job_aside(job, check, message)
  for what, key in pairs({ jobs = KEY.jobs, past = KEY.past }) do
    local text = redis.call('HGET', key, job.rid)
    if text then
      set_aside(key, what, job.rid, text)
    end
  end
  found(check, label(job) .. ', record ' .. job.rid, message, 'quarantined')
end

local function examine_entry(lane, part, member)
  local key = lane[part]
  local score = redis.call('ZSCORE', key, member)
  if not score then
    return
  end
  local place, waits = 'entry ' .. member .. ' of ' .. key_name(key), part <= DUE_PARTS
  local entry = not waits and done_parse(member) or nil
  local rid = waits and member_parse(member) or entry and #entry.rid == 14 and entry.rid
  if not rid then
    return found('wrong-entry', place, "it belongs to no job", entry_out(lane, part, member, score, KEY.malformed))
  end
  local job = job_load(rid)
  if not job then
    local why = redis.call('HEXISTS', KEY.jobs, rid) == 1 and 'the record of its job cannot be read' or 'its job has no record'
    if entry then
      hincr(KEY.sizes, lane.done .. ':' .. string.sub(key, -1), -entry.bytes)
    end
    return found('orphan-entry', place, why, entry_out(lane, part, member, score, KEY.orphans))
  end
  if job.leased then
    return found('wrong-entry', place, label(job) .. ' has a lease', entry_out(lane, part, member, score, KEY.orphans))
  elseif not past_is_sound(job) then
    entry_out(lane, part, member, score, KEY.orphans)
    return job_aside(job, 'bad-past', 'its history cannot be read')
  end
  local here = job.queue == lane.queue and job.kind == lane.kind
  local right, right_member, due = nil, nil, nil
  if here then
    right, right_member, due = place_of(job, lane)
  end
  if right ~= key or right_member ~= member then
    local mended = entry_out(lane, part, member, score, KEY.orphans)
    if here then
      put_back(job, lane, not waits and job.letter ~= 'w' and score or nil)
    end
    return found('wrong-entry', place, 'it is not the place of ' .. label(job), mended)
  elseif due and tonumber(score) ~= due then
    local message = label(job) .. ' is due at ' .. digits(due) .. ' and waits for ' .. score
    wait_in(key, lane.name, digits(due), member)
    return found('wrong-entry', place, message, 'it waits for ' .. digits(due))
  elseif due and string.sub(lane.kind, -2) == KEYED and not gates().is_lined_up(rid, lane.name, part, member, due) then
    astray[#astray + 1] = job
    return found('lost-job', label(job), 'it is not in the line of its key', 'put into the line')
  end
end

local function examine_lease(lane, rid, seen)
  local text = redis.call('HGET', KEY.running, rid)
  if not text or (not lane and text ~= seen) then
    return
  end
  local lease, job = lane and lease_parse(rid, text), job_load(rid)
  local check, message = nil, nil
  if not lease then
    check, message = 'bad-lease', 'it cannot be read'
  elseif not job then
    check, message = 'orphan-lease', 'its job has no record that can be read'
  elseif lease.queue ~= job.queue or lease.kind ~= job.kind then
    check, message = 'bad-lease', 'it is of another queue or kind than ' .. label(job)
  else
    return
  end
  set_aside(KEY.running, 'running', rid, text)
  if lease then
    hincr(KEY.totals, lease.queue .. ':running', -1)
    hincr(KEY.holders, lease.session, -1)
    held_by[lease.session] = true
  end
  found(check, 'lease of ' .. rid, message, 'quarantined')
end

-- Whether a newer job may have this job's id (includes/ids.lua). It may if the job has ended, even if it came back since, and
-- after its expiry or the start of a batch's last job. So it may while the job waits for its receipt, which can have a step.
-- A resent outbox row can take an id too, and an event can take one with `@`.
local function may_have_lost_id(job)
  local meta = meta_in(job.options)
  local marks = job.past.marks
  return DONE[job.letter] or marks.requeued_us or marks.may_be_requeued
    or marks.cancelling or marks.dying or meta_value(meta, 'hourhand.stepped_us')
    or meta_value(meta, 'hourhand.id_until') == 'started' or meta_value(meta, 'hourhand.after_batch')
    or meta_value(meta, 'hourhand.deadline') or meta_value(meta, 'hourhand.expires_in')
    or meta_value(meta, 'hourhand.outbox_row') or string.find(job.id, '@', 1, true)
end

-- Whether the holder may have taken its id from an unfinished job, as an outbox row can after a loss of data. Only the holder's
-- metadata shows this. A replace removes `outbox_row`, but keeps `follows` if the holder had it.
local function may_have_taken_id(holder)
  local meta = meta_in(holder.options)
  return meta_value(meta, 'hourhand.outbox_row') or meta_value(meta, 'hourhand.follows')
end

-- Checks that an explicit id leads to its job until that has ended. Returns true if the job needs no further check.
local function examine_id(job, lane)
  local field = job.queue .. '/' .. job.id
  local value = redis.call('HGET', KEY.ids, field)
  if value == job.rid or may_have_lost_id(job) then
    return false
  end
  local other = value and redis.call('HGET', KEY.jobs, value)
  other = other and record_parse(value, other)
  if not (other and other.queue == job.queue and other.id == job.id) then
    hset(KEY.ids, field, job.rid)
    found('lost-id', label(job), 'its id does not lead to it', 'its id leads to it')
    return false
  elseif may_have_taken_id(other) then
    return false
  elseif job.leased then
    found('double-id', label(job) .. ', record ' .. job.rid, 'another job has the same id, and a runner has this one', nil)
    return true
  end
  local _, member = place_of(job, lane)
  local part = job.letter == 'w' and job.part or DONE[job.letter]
  local score = redis.call('ZSCORE', lane[part], member)
  if score then
    entry_out(lane, part, member, score, KEY.orphans)
  end
  job_aside(job, 'double-id', 'another job has the same id')
  return true
end

local function examine_record(lane, rid, seen)
  local text = redis.call('HGET', KEY.jobs, rid)
  if not text then
    return
  end
  local job = lane and #rid == 14 and job_load(rid)
  if not job then
    if lane or string.sub(text, 1, #seen) == seen then
      set_aside(KEY.jobs, 'jobs', rid, text)
      found('bad-record', 'record ' .. rid, 'it cannot be read', 'quarantined')
    end
    return
  elseif job.queue ~= lane.queue or job.kind ~= lane.kind then
    return
  end
  local has_ended = not job.leased and (job.letter == 'c' or job.letter == 'x')
  if listed[lane] == nil and not has_ended then
    listed[lane] = redis.call('SISMEMBER', KEY.lanes, lane.name) == 1
    if not listed[lane] then
      unlisted[#unlisted + 1] = lane.name
      found('unlisted-lane', 'lane ' .. lane.name, 'it has jobs and no runner looks there', 'listed')
    end
  end
  if job.leased then
    if job.id ~= '' then
      examine_id(job, lane)
    end
    return
  elseif not past_is_sound(job) then
    return job_aside(job, 'bad-past', 'its history cannot be read')
  elseif job.id ~= '' and examine_id(job, lane) then
    return
  end
  local key, member = place_of(job, lane)
  if not redis.call('ZSCORE', key, member) then
    put_back(job, lane)
    local states = { w = 'waits', c = 'is completed', x = 'is cancelled', d = 'is dead' }
    found('lost-job', label(job), 'it ' .. states[job.letter] .. ' and is in no index', 'put into its place')
  end
end

while arguments.remain() do
  local what = arguments.text()
  local lane = lanes[arguments.number()]
  if what == 'entry' then
    examine_entry(lane, arguments.number(), arguments.text())
  elseif what == 'lease' then
    examine_lease(lane, arguments.texts(2))
  else
    examine_record(lane, arguments.texts(2))
  end
end
if mends and #findings > 0 then
  expect('hash', KEY.quarantine)
  flush()
  for _, job in ipairs(astray) do
    gates().mend(job.rid, job)
  end
  for _, name in ipairs(unlisted) do
    redis.call('SADD', KEY.lanes, name)
  end
  drop_empty_holders(held_by)
  publish_heads()
end
return findings_reply(mends)
