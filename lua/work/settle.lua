#!lua flags=allow-oom
-- settle: writes the outcomes of claimed jobs.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua), then the once key
-- ARGV  once token, its seconds; lanes; count of policies, and five arguments for each (see includes/finish.lua);
--       then for each settlement: lane, record id, session, token, op, delay_ms, policy, event, result, the changes
--       of its marks. op is c completed, r retry, d dead, s snoozed, l released, x cancelled. delay_ms is `@` and a due
--       time if that is fixed. event is empty, or `R` or `E` and what follows its attempt (and, for E, its time).
-- Returns a string with one letter for each settlement: D done, S stale
--
-- A settlement counts only with the lease's own session and token (rule 2). If the same lease has settled already, the
-- answer is the same again. The answer is kept for a repeat only if the data does not show what the first call did:
-- after a removed job, or a late settlement, which is counted. A job that was cancelled while it ran does not come
-- back, unless it may have a receipt that a runner must look for.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include lease
--- @include member
--- @include past
--- @include lanes
--- @include waiting
--- @include finish

local once = KEYS[#KEYS]
local answered = redis.call('GET', once)
if answered then
  return answered
end
local _, once_seconds = arguments.texts(2)
local lanes = lanes_read(arguments)
local policies = arguments.list(function()
  return policy_read(arguments)
end)

local items, rids = {}, {}
while arguments.remain() do
  local lane, rid, session, token, op, delay, policy, event, result, marks = arguments.texts(10)
  items[#items + 1] = {
    lane = lanes[tonumber(lane)], owner = session .. ' ' .. token .. ' ', op = op, delay = delay,
    policy = policies[tonumber(policy)], event = event, result = result, marks = marks,
  }
  rids[#rids + 1] = rid
end
local leases = hmget(KEY.running, rids)
local recalls = redis.call('HLEN', KEY.recalls) > 0
local JOB_ENDS = { c = true, d = true, x = true }
local answers, owners, stale, volatile, held_by = {}, {}, 0, false, {}

-- Counts a settlement with a valid lease.
local function count(lane, session, op, was_dying)
  lane.running = lane.running + 1
  if op == 'c' then
    lane.completed = (lane.completed or 0) + 1
  elseif op == 'r' or op == 'd' and not was_dying then
    lane.failed = (lane.failed or 0) + 1
  end
  held_by[session] = (held_by[session] or 0) + 1
end

local function settle(item, lease, past)
  local lane = item.lane
  local op = item.op
  past = past or past_fresh(lease.max, lease.crashes, lease.due, lease.order)
  past.session, past.token, past.max = lease.session, lease.token, lease.max
  past.attempt, past.crashes, past.due = lease.attempt, lease.crashes, lease.due
  pending.not_run[lease.rid] = string.sub(item.event, 1, 1) ~= 'R'
  -- A job that is cancelled without a run has not made the attempt for which it was claimed.
  local attempts_made = pending.not_run[lease.rid] and math.max(lease.attempt - 1, 0) or lease.attempt
  if op == 'x' then
    past.attempt = attempts_made
  end
  local recall = recalls and redis.call('HGET', KEY.recalls, lease.rid)
  if recall then
    hdel(KEY.recalls, lease.rid)
  end
  local is_cancelled, was_dying = is_cancel_requested(lease, recall, past), past.marks.dying
  marks_apply(past.marks, item.marks)
  if op == 'd' and past.marks.dying and not was_dying then
    -- Its limit was lowered, so it had no attempt left when it was claimed.
    past.attempt = attempts_made
  end
  if item.event ~= '' then
    past_event(past, stored_event(past.attempt, item.event))
  end
  if not JOB_ENDS[op] and is_cancelled then
    if past.marks.unconfirmed then
      past.marks.cancelling = true
    else
      op, past.attempt = 'x', attempts_made
      past_note(past, 'cancelled')
    end
  end
  hdel(KEY.running, lease.rid)
  count(lane, lease.session, item.op, was_dying)
  if JOB_ENDS[op] then
    past.result = op == 'c' and item.result or ''
    if not finish(lane, lease, past, op, item.policy) then
      volatile = true
    end
    return
  end
  if op ~= 'l' then
    past.due = string.match(item.delay, '^@(%d+)') or digits(NOW_MS + tonumber(item.delay))
    -- The run came to its end, so its crashes in a row are over (rule 11).
    past.crashes = 0
  end
  if op == 'r' then
    past.marks.retrying_since_us = past.marks.retrying_since_us or NOW_US
  else
    -- This attempt does not count, nor do those of the crashes right before.
    past.attempt = math.max(lease.attempt - 1 - (lease.crashes - past.crashes), 0)
  end
  if past.marks.dying then
    -- The look for its receipt has the number of its last attempt.
    past.attempt = lease.attempt - 1
  end
  if past.marks.cancelling or past.marks.dying then
    past.due = digits(math.min(tonumber(past.due), NOW_MS))
  end
  past.state = 'w'
  wait_with_past(lane, lease.rid, lease.priority, past)
end

local pasts = hmget(KEY.past, rids)
for n, rid in ipairs(rids) do
  local item = items[n]
  local owner = item.owner
  local text = leases[n]
  local valid = text and not owners[rid] and string.sub(text, 1, #owner) == owner
  local lease, past = valid and lease_parse(rid, text), pasts[n] and past_parse(pasts[n])
  local lane = item.lane
  answers[n] = 'D'
  if lease then
    owners[rid] = owner
    if lease.queue ~= lane.queue or lease.kind ~= lane.kind then
      return { err = 'HOURHAND_INVALID settlement ' .. (n - 1) .. ' of another lane than its job has' }
    end
    settle(item, lease, past)
  elseif owners[rid] ~= owner and not (past and not past.marks.conflicts and past.session .. ' ' .. past.token .. ' ' == owner) then
    answers[n] = 'S'
    stale = stale + 1
  end
end

for _, lane in ipairs(lanes) do
  if lane.running > 0 then
    hincr(KEY.totals, lane.queue .. ':running', -lane.running)
  end
  if lane.completed then
    hincr(KEY.totals, lane.queue .. ':completed', lane.completed)
  end
  if lane.failed then
    hincr(KEY.totals, lane.queue .. ':failed', lane.failed)
  end
end
for session, number in pairs(held_by) do
  hincr(KEY.holders, session, -number)
end
if stale > 0 then
  hincr(KEY.meta, 'stale', stale)
end
finish_counts()
flush()
drop_empty_holders(held_by)
retain()
publish_heads()
local answer = table.concat(answers)
if volatile or stale > 0 then
  redis.call('SET', once, answer, 'EX', once_seconds)
end
return answer
