#!lua flags=allow-oom
-- check_references: checks what belongs to jobs (pasts, logs, recalls, ids, and places in gates and batches), and repairs it.
--
-- KEYS  the globals, then the quarantine
-- ARGV  1 to repair else 0, what (`past`, `logs`, `recalls`, `ids`, `holds` or `members`), then fields of that hash
-- Returns for each finding: check, place, message, what was done or ''
--- @include globals
--- @include arguments
--- @include flush
--- @include record
--- @include job
--- @include finish
--- @include finding

KEY.quarantine = KEYS[#KEYS]
local mends = arguments.text() == '1'

local function has_record(rid)
  return redis.call('HEXISTS', KEY.jobs, rid) == 1
end

local function has_lease(rid)
  return redis.call('HEXISTS', KEY.running, rid) == 1
end

local function sift_past(rid, text)
  if not has_record(rid) then
    set_aside(KEY.past, 'past', rid, text)
    found('orphan-past', 'past of ' .. rid, 'its job has no record', 'quarantined')
  end
end

-- The field of a log is `record id:attempt`. The record id alone lists the attempts.
local function sift_log(field, text)
  local rid, attempt = string.match(field, '^(%d+):?(%d*)$')
  local message = nil
  if not rid or not has_record(rid) then
    message = 'its job has no record'
  elseif attempt ~= '' then
    local attempts = string.match(redis.call('HGET', KEY.logs, rid) or '', '^[^\n]*')
    message = not string.find(' ' .. attempts .. ' ', ' ' .. attempt .. ' ', 1, true) and 'its job does not list it' or nil
  end
  if message then
    set_aside(KEY.logs, 'logs', field, text)
    found('orphan-log', 'log ' .. field, message, 'quarantined')
  end
end

local function sift_recall(rid, text)
  if not has_lease(rid) then
    set_aside(KEY.recalls, 'recalls', rid, text)
    found('orphan-recall', 'recall of ' .. rid, 'no runner has its job', 'quarantined')
  end
end

local function sift_id(field, value)
  local place, id = 'id ' .. field, string.match(field, '^[^/]*/(.*)$')
  local state, due, forget, summary = entry_remembered(value)
  local rid = not forget and entry_record(value)
  local text = rid and redis.call('HGET', KEY.jobs, rid)
  local job = text and record_parse(rid, text)
  if forget then
    if not redis.call('ZSCORE', KEY.memory, field) and not redis.call('ZSCORE', KEY.made, field) then
      remember(field, state, due, forget, summary)
      found('unlisted-id', place, 'it would be remembered for ever', 'it will be forgotten')
    end
  elseif not (job and job.id ~= '' and job.queue .. '/' .. job.id == field) then
    set_aside(KEY.ids, 'ids', field, value)
    found('wrong-id', place, job and 'it leads to another job' or 'it leads to no job', 'quarantined')
    return
  end
  local sequence = string.match(id or '', '^([1-9]%d*)%-%w%w%w%w%w$')
  if sequence and #sequence <= 14 and redis.call('HGET', KEY.meta, 'lookalikes') ~= '1' then
    hset(KEY.meta, 'lookalikes', '1')
    found('unlisted-id', place, 'a new job might get the same id', 'new ids will differ from it')
  end
end

-- Gates are written at once and not staged, so their repairs wait until after `flush`.
local abandoned_places, ended_members = {}, {}

local function state_letter(rid)
  return string.sub(redis.call('HGET', KEY.past, rid) or '', 1, 1)
end

local function sift_places(rid, held)
  local is_kept_by_dead_letter = state_letter(rid) == 'd' and string.find(held, '^![^\30]*$')
  if not has_lease(rid) and not is_kept_by_dead_letter then
    abandoned_places[#abandoned_places + 1] = rid
    found('wrong-entry', 'places of ' .. rid, 'its job has no lease, and other jobs may be waiting for these places', 'freed')
  end
end

local function sift_member(rid)
  local has_ended = string.find(state_letter(rid), '[cdx]') and not has_lease(rid)
  if has_ended or not has_record(rid) then
    ended_members[#ended_members + 1] = rid
    found('wrong-entry', 'batch member ' .. rid, 'its job has ended or is gone, and the batch waits for it', 'counted as ended')
  end
end

local SIFT = {
  past = { KEY.past, sift_past },
  logs = { KEY.logs, sift_log },
  recalls = { KEY.recalls, sift_recall },
  ids = { KEY.ids, sift_id },
  holds = { KEY.holds, sift_places },
  members = { KEY.members, sift_member },
}
local key, sift = unpack(SIFT[arguments.text()])
while arguments.remain() do
  local field = arguments.text()
  local value = redis.call('HGET', key, field)
  if value then
    sift(field, value)
  end
end
if mends then
  expect('hash', KEY.quarantine)
  flush()
  for _, rid in ipairs(abandoned_places) do
    gates().mend(rid, job_load(rid))
  end
  for _, rid in ipairs(ended_members) do
    gates().batches.mend_member(rid)
  end
end
return findings_reply(mends)
