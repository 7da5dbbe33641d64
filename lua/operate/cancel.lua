#!lua flags=allow-oom
-- cancel: cancels jobs that have not ended. The runner of a leased job is asked to stop it. Cancelling the job that has
-- an id also cancels the earlier jobs of that id and kind.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, retention in five arguments, then lane and record id of each job
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
--- @include globals
--- @include clock
--- @include stage
--- @include lease
--- @include member
--- @include record
--- @include past
--- @include lanes
--- @include finish
--- @include job

local lanes, _, at = lanes_read(2)
local message, policy = ARGV[at], policy_read(at + 1)

-- Adds to the history of a leased job who cancels it. Its past keeps the attempts before this one.
local function note_request(job)
  local past, before = job.past, job.past.attempt
  past.attempt = job.lease.attempt
  past_note(past, 'cancelling', '', '', message)
  past.attempt = before
  hset(PAST, job.rid, past_text(past))
end

local function cancel(job, lane)
  if job.lease then
    if job_recall(job, 'c') and message ~= '' then
      note_request(job)
    end
    return 'asked'
  elseif job.letter == 'x' then
    return 'done'
  elseif job.letter ~= 'w' then
    return job_state(job)
  end
  zrem(lane[job.part], job.member)
  past_note(job.past, 'cancelled', '', '', message)
  finish(lane, job, job.past, 'x', policy_for(job.rid, policy))
  return 'done'
end

local verdicts = {}
local answers = each_job(at + 6, tonumber(ARGV[1]), lanes, function(job, lane)
  -- The earlier jobs of a batch's last job belong to other batches.
  local is_alone = string.find(job.letter, '[cd]') or meta_value(meta_in(job.options), 'hourhand.after_batch')
  local earlier = is_alone and {} or earlier_jobs(job)
  for _, rid in ipairs(earlier[1] and entry_record(redis.call('HGET', IDS, job.queue .. '/' .. job.id)) == job.rid and earlier or {}) do
    local other = job_load(rid)
    local of_kind = other.kind == job.kind and lane or lane.twin and other.kind == lane.twin.kind and lane.twin
    verdicts[rid] = verdicts[rid] or of_kind and cancel(other, of_kind)
  end
  verdicts[job.rid] = verdicts[job.rid] or cancel(job, lane)
  return verdicts[job.rid]
end)
finish_counts()
flush()
retain()
publish_recalls()
return answers
