#!lua
-- edit: gives a job without a lease another payload, metadata or priority. The job keeps its state, its due time, its key and its batch.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, 'requeue' or '', '=' and the payload or '' to keep it, pairs for its
--       metadata as JSON, high, normal, low or '', then lane and record id of one job
-- Returns { done, asked, notfound or running }
-- Errors HOURHAND_INVALID: a payload for the last job of a batch, or no room for a pair. Redis itself refuses with OOM when
--        it is at its memory limit.
--- @include globals
--- @include arguments
--- @include clock
--- @include member
--- @include past
--- @include lanes
--- @include waiting
--- @include ended
--- @include job
--- @include requeue
--- @include facts
--- @include record_text

local bytes_max = arguments.number()
local lanes = lanes_read(arguments)
local message = arguments.text()
local requeues = arguments.text() ~= ''
local payload = arguments.text()
local new_pairs = cjson.decode(arguments.text())
local priority = string.sub(arguments.text(), 1, 1)

-- The options of a record with the pair in their metadata.
local function with_pair(options, name, value)
  if meta_value(meta_in(options), name) == value then
    return options
  end
  local new, meta = options_with(options, name, value)
  local bytes = 0
  for _, pair in ipairs(meta) do
    bytes = bytes + (HIDDEN_FACTS[pair[1]] and 0 or #pair[1] + #pair[2])
  end
  if bytes > META_MAX then
    error({ err = 'HOURHAND_INVALID meta of ' .. bytes .. ' bytes: expected at most ' .. META_MAX })
  end
  return new
end

-- The options of a record with the priority of this letter.
local function with_priority(options, letter)
  local rest = string.match(options, '^p%a\30?(.*)$') or options
  if letter == 'n' then
    return rest
  end
  return 'p' .. letter .. (rest == '' and '' or '\30' .. rest)
end

-- Stages the past of an edited job. Its member in its index depends on that.
local function keep_place(job, lane)
  local past = job.past
  if job.letter == 'w' then
    local member = member_long(past.order, job.rid, past.attempt, past.crashes)
    local part = part_of(job.priority, past.crashes)
    if member ~= job.member or part ~= job.part then
      zrem(lane[job.part], job.member)
      wait_in(lane[part], lane.name, past.due, member)
    end
  else
    count_again(job, lane)
  end
  hset(KEY.past, job.rid, past_text(past))
end

local edited = nil
local answers = each_job(arguments, bytes_max, lanes, function(job, lane)
  if payload ~= '' and meta_value(meta_in(job.options), 'hourhand.after_batch') then
    error({ err = 'HOURHAND_INVALID the last job of a batch cannot be edited: its payload has the numbers of the batch' })
  elseif job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  elseif job.lease then
    return 'running'
  end
  local old = redis.call('HGET', KEY.jobs, job.rid)
  local options = job.options
  for _, pair in ipairs(new_pairs) do
    options = with_pair(options, pair[1], pair[2])
  end
  if priority ~= '' then
    options, job.priority = with_priority(options, priority), priority
  end
  local new = record_changed(old, { options = options, payload = payload ~= '' and string.sub(payload, 2) })
  if new ~= old then
    edited, job.record_bytes = { rid = job.rid, record = new }, #new
    past_note(job.past, 'edited', '', '', message)
    job.past.marks.edited_us, job.past.marks.cancelled_by_copy = NOW_US, nil
  end
  if requeues and job_state(job) ~= 'ready' then
    requeue(job, lane, message)
  elseif edited then
    keep_place(job, lane)
  end
  return 'done'
end)
flush_requeued(edited)
publish_recalls()
return answers
