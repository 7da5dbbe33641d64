#!lua flags=allow-oom
-- requeue: makes finished jobs new, and scheduled ones due now.
--
-- Attempts and crashes are reset, progress is removed, and the job gets a new place in the order. Its id, history and
-- logs stay; later logs follow them.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  bytes_max, lanes, the message of the events, the time by which jobs must have died (empty for jobs in any
--       state), then lane and record id of each job
-- Returns for each job done, asked, notfound, or the state that does not allow it; may stop early (each_job)
--- @include globals
--- @include clock
--- @include stage
--- @include lease
--- @include member
--- @include record
--- @include past
--- @include lanes
--- @include waiting
--- @include finish
--- @include job
--- @include logs

local lanes, _, at = lanes_read(2)
local sequence = sequence_read()
local before = sequence

local dead_until = tonumber(ARGV[at + 1])

local answers = each_job(at + 2, tonumber(ARGV[1]), lanes, function(job, lane)
  if dead_until and not has_died(job, lane, dead_until) then
    return job_state(job)
  elseif job_is_held(job) then
    job_recall(job, 'r')
    return 'asked'
  elseif job.lease or (job.letter == 'w' and job.due <= NOW_MS) then
    return job_state(job)
  end
  local past = job.past
  if job.letter == 'w' then
    zrem(lane[job.part], job.member)
  else
    local member = done_member(past, job.rid, job.id)
    local listed = done_lane(lane, job.letter, member)
    zrem(listed[DONE[job.letter]], member)
    hincr(SIZES, listed.done .. ':' .. job.letter, -past.bytes)
  end
  sequence = sequence + 1
  past.state, past.attempt, past.crashes, past.result = 'w', 0, 0, ''
  past.due, past.order = digits(NOW_MS), string.format('%014.0f', sequence)
  past.bytes, past.expire, past.forget = 0, '0', '0'
  past_note(past, 'requeued', '', '', ARGV[at])
  take_id_back(job)
  local logs = logs_read(job.rid)
  if #logs.numbers > 0 then
    logs.progress = ''
    if logs.latest % LIFE > 0 then
      local opening = digits(logs.latest - logs.latest % LIFE + LIFE)
      table.insert(logs.numbers, opening)
      hset(LOGS, job.rid .. ':' .. opening, '')
    end
    logs_list(logs)
  end
  hset(PAST, job.rid, past_text(past))
  wait_in(lane[part_of(job.priority, 0)], lane.name, past.due, member_long(past.order, job.rid, 0, 0))
  return 'done'
end)
flush()
if sequence > before then
  redis.call('SET', SEQ, digits(sequence))
end
publish_heads()
publish_recalls()
return answers
