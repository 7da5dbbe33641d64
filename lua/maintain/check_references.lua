#!lua flags=allow-oom
-- check_references: checks what belongs to jobs (pasts, logs, recalls and ids), and repairs it.
--
-- KEYS  the globals, then the quarantine
-- ARGV  1 to repair else 0, what (`past`, `logs`, `recalls` or `ids`), then fields of that hash
-- Returns for each finding: check, place, message, what was done or ''
--- @include globals
--- @include clock
--- @include stage
--- @include record
--- @include finish
--- @include finding

local function has_record(rid)
  return redis.call('HEXISTS', JOBS, rid) == 1
end

local function sift_past(rid, text)
  if not has_record(rid) then
    set_aside(PAST, 'past', rid, text)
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
    local attempts = string.match(redis.call('HGET', LOGS, rid) or '', '^[^\n]*')
    message = not string.find(' ' .. attempts .. ' ', ' ' .. attempt .. ' ', 1, true) and 'its job does not list it' or nil
  end
  if message then
    set_aside(LOGS, 'logs', field, text)
    found('orphan-log', 'log ' .. field, message, 'quarantined')
  end
end

local function sift_recall(rid, text)
  if redis.call('HEXISTS', RUNNING, rid) == 0 then
    set_aside(RECALLS, 'recalls', rid, text)
    found('orphan-recall', 'recall of ' .. rid, 'no runner has its job', 'quarantined')
  end
end

local function sift_id(field, value)
  local place, id = 'id ' .. field, string.match(field, '^[^/]*/(.*)$')
  local state, due, forget = string.match(value, '^~(%a) (%d+) (%d+)$')
  local rid = not forget and entry_record(value)
  local text = rid and redis.call('HGET', JOBS, rid)
  local job = text and record_parse(rid, text)
  if forget then
    if not redis.call('ZSCORE', MEMORY, field) and not redis.call('ZSCORE', MADE, field) then
      remember(field, state, due, forget)
      found('unlisted-id', place, 'it would be remembered for ever', 'it will be forgotten')
    end
  elseif rid and rid ~= value and not job then
    -- A program that does not know entries of free ids has removed the record.
    hdel(IDS, field)
    return
  elseif not (job and job.id ~= '' and job.queue .. '/' .. job.id == field) then
    set_aside(IDS, 'ids', field, value)
    found('wrong-id', place, job and 'it leads to another job' or 'it leads to no job', 'quarantined')
    return
  end
  local sequence = string.match(id or '', '^([1-9]%d*)%-%w%w%w%w%w$')
  if sequence and #sequence <= 14 and redis.call('HGET', META, 'lookalikes') ~= '1' then
    hset(META, 'lookalikes', '1')
    found('unlisted-id', place, 'a new job might get the same id', 'new ids will differ from it')
  end
end

local SIFT = { past = { PAST, sift_past }, logs = { LOGS, sift_log }, recalls = { RECALLS, sift_recall }, ids = { IDS, sift_id } }
local key, sift = SIFT[ARGV[2]][1], SIFT[ARGV[2]][2]
for i = 3, #ARGV do
  local value = redis.call('HGET', key, ARGV[i])
  if value then
    sift(ARGV[i], value)
  end
end
if MENDS then
  expect('hash', QUARANTINE)
  flush()
end
return findings
