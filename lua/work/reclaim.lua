#!lua flags=allow-oom
-- reclaim: takes leases from lost sessions. The caller has made sure that they are lost.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  lanes; retention of dead letters, then of cancelled jobs, five arguments each; the last known beat of the
--       sessions (0 for none), or ''; then for each lease: lane, record id, session, token, 1 if its kind has receipts,
--       what the loss costs it: crash (and an attempt), attempt or nothing
-- Returns { ready, dead, cancelled, stale, lost }: four counts, and the positions of the leases that have lost an
--       attempt. A lease is also stale if its session has another beat by now.
--
-- A job that ran gets a crash on its record, unless its runner was stopping. It goes back to its place, or to the dead letters after the third crash or
-- the last attempt. A job that has not started goes back unchanged. A job that an operator has cancelled
-- is cancelled. But a job that may have a receipt goes back with a mark, and a runner ends it. runner/crates/store/src/work/recovery.rs
-- has the same rule.
--
-- Only progress of this lease stays. An earlier run may have had the same attempt number, and nothing else would tell
-- them apart.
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
--- @include logs

local CRASHES_MAX, CRASHES_WITH_RECEIPT_MAX = 3, 6
local lanes = lanes_read(arguments)
local dead_policy = policy_read(arguments)
local cancelled_policy = policy_read(arguments)
local beat_told = arguments.text()

local items, rids = {}, {}
while arguments.remain() do
  local lane = lanes[arguments.number()]
  local rid, session, token, receipts, cost = arguments.texts(5)
  items[#items + 1] = { lane = lane, session = session, token = token, has_receipts = receipts == '1', cost = cost }
  rids[#rids + 1] = rid
end
local leases, pasts, recalls = hmget(KEY.running, rids), hmget(KEY.past, rids), hmget(KEY.recalls, rids)
local runners = {}

-- The runner's name, for the job's history.
local function runner_of(session)
  if not runners[session] then
    local known = redis.call('HGET', KEY.sessions, session)
    runners[session] = known and string.match(known, '^[^\31]*\31([^\31]*)') or ''
  end
  return runners[session]
end

local has_beaten = {}
local function is_silent(session)
  if beat_told ~= '' and has_beaten[session] == nil then
    has_beaten[session] = (string.match(redis.call('HGET', KEY.sessions, session) or '', '^%d+') or '0') ~= beat_told
  end
  return not has_beaten[session]
end

local ready, dead, cancelled, stale, held_by, seen = 0, 0, 0, 0, {}, {}

local function drop_progress_of_others(lease)
  local logs, owner = logs_read(lease.rid), lease.session .. ' ' .. lease.token .. ' '
  if logs.progress ~= '' and string.sub(logs.progress, 1, #owner) ~= owner then
    logs.progress = ''
    logs_list(logs)
  end
end

-- Returns whether the loss uses an attempt.
local function reclaim(lease, lane, past, recall, has_receipts, cost)
  hdel(KEY.running, lease.rid)
  hdel(KEY.recalls, lease.rid)
  hincr(KEY.totals, lease.queue .. ':running', -1)
  hincr(KEY.holders, lease.session, -1)
  held_by[lease.session] = true
  past = past or past_fresh(lease.max, lease.crashes, lease.due, lease.order)
  past.session, past.token, past.max, past.due, past.crashes = '-', '0', lease.max, lease.due, lease.crashes
  local is_cancelled = is_cancel_requested(lease, recall, past)
  past.marks.conflicts = nil
  local started = not is_held(lease)
  local cause = cost == 'crash' and 'its runner went away' or 'its runner was killed during its grace period'
  local uses_attempt = started and cost ~= 'nothing'
  if started then
    past.attempt = uses_attempt and lease.attempt or lease.attempt - 1
    if cost == 'crash' then
      past.crashes = lease.crashes + 1
    end
    past_note(past, 'reclaimed', runner_of(lease.session), 'lost', cause)
    marks_apply(past.marks, has_receipts and 'ran,started,tried,lost,unconfirmed' or 'ran,started,tried,lost')
    marks_apply(past.marks, 'failed_step=0,attempt_started_us=0,attempt_ended_us=' .. NOW_US)
  end
  if uses_attempt then
    past.marks.retrying_since_us = past.marks.retrying_since_us or NOW_US
    hincr(KEY.totals, lease.queue .. ':failed', 1)
  end
  local dies = not is_cancelled and uses_attempt and (past.crashes >= CRASHES_MAX or past.attempt >= lease.max)
  local may_have_receipt = past.marks.unconfirmed and past.crashes < CRASHES_WITH_RECEIPT_MAX
  if is_cancelled and may_have_receipt then
    past.marks.cancelling = true
  elseif dies and may_have_receipt then
    -- The look for its receipt has the number of its last attempt.
    past.marks.dying, past.attempt = true, past.attempt - 1
  end

  local kept = true
  if is_cancelled and not may_have_receipt then
    past_note(past, 'cancelled')
    kept = finish(lane, lease, past, 'x', policy_for(lease.rid, cancelled_policy))
    cancelled = cancelled + 1
  elseif dies and not may_have_receipt then
    local why = past.crashes >= CRASHES_MAX and past.crashes .. ' runners went away while they had it'
      or cause .. ' in its last attempt'
    past_note(past, 'dead', '', 'lost', why)
    kept = finish(lane, lease, past, 'd', policy_for(lease.rid, dead_policy))
    dead = dead + 1
  else
    wait_with_past(lane, lease.rid, lease.priority, past)
    ready = ready + 1
  end
  if started and kept then
    drop_progress_of_others(lease)
  end
  return uses_attempt
end

local lost = {}
for n, rid in ipairs(rids) do
  local item = items[n]
  local lease = leases[n] and lease_parse(rid, leases[n])
  local lane = item.lane
  if lease and not seen[rid] and lease.session == item.session and lease.token == item.token
    and lease.queue == lane.queue and lease.kind == lane.kind and is_silent(lease.session) then
    seen[rid] = true
    if reclaim(lease, lane, pasts[n] and past_parse(pasts[n]), recalls[n], item.has_receipts, item.cost) then
      lost[#lost + 1] = n
    end
  else
    stale = stale + 1
  end
end
finish_counts()
flush()
drop_empty_holders(held_by)
retain()
publish_heads()
return { ready, dead, cancelled, stale, lost }
