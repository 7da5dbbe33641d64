#!lua flags=allow-oom
-- claim: leases the due jobs of some lanes to a session.
--
-- KEYS  the globals, then for each lane its due indexes: high, normal, low, suspects
-- ARGV  session, first token, due_max, ahead_max, look_ahead_ms, suspect (1 or 0), bytes_max, the highest beat
--       that the session knows, 1 to tell all runners what is left (else 0), the lowest priority (1 to 3), then
--       for each lane: queue, kind, the settings of its kind, and its quota. The settings are
--       `max_attempts`, or `max_attempts kind_max attempts_cap`: attempts for jobs without a setting,
--       most jobs in this claim (-), most attempts of any job (-). For a kind with limits over all runners seven more
--       follow: most jobs at once (-), microseconds between starts (-) and how many unused ones count (1); the same
--       three for each key; 1 if a dead letter keeps its ordering key
-- Returns { now_us, what is left, damaged, the session's beat or 0, then for each job: record id, record, lease
--       (see lua/README.md) }. Due jobs come first. What is left has for each lane, in order and separated by spaces,
--       the due time of its first job, then a slash and that of its first suspect; - for none. A + comes first if the
--       lane has jobs of high or low priority.
--
-- It takes nothing if the session's beat is lower than the one it knows, or unknown. Then the store has lost data, or
-- others took the session for lost, and the jobs that wait here may be in flight there. A claim that takes jobs counts
-- the beat up, so that a lost claim shows.
--
-- It removes exactly what it returns (rule 5). Priorities are strict over all lanes. Within a priority, the lanes'
-- quotas apply. Records end at bytes_max in all; a larger one travels alone (rule 6).
--
-- Damaged entries leave the index. Those without a valid name or due time go to `malformed`; those without a record of
-- this lane go to the orphans. An index with foreign data is skipped, so that it stops no other lane.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include session
--- @include claim/request
--- @include claim/indexes
--- @include claim/selection
--- @include claim/leasing
--- @include claim/heads
--- @include claim/keyed_lanes
--- @include claim/limits

-- 1. Read the request, and check its session.
local request = read_claim_request(arguments)
local lanes = request.lanes
local beat, last_heartbeat = session_read(request.session)
if #lanes == 0 or beat < request.known_beat then
  return { NOW_US, string.rep('- ', #lanes), '0', digits(beat) }
end

local open_lanes = open_lanes_of(lanes)
local groups = group_by_kind(open_lanes)
local indexes = new_due_indexes(open_lanes)

-- 2. Apply keys, and limits over all runners. In a claim of plain jobs, both of these stay nil.
local keyed_lanes = nil
local limits = nil
if request.has_keys then
  keyed_lanes = new_keyed_lanes(indexes)
  keyed_lanes.pair(open_lanes)
end
if request.has_keys or request.has_limits then
  limits = new_claim_limits(keyed_lanes)
  limits.restrict(request, groups)
end

-- 3. Select entries of the due indexes: one suspect, the due jobs by priority, and then the jobs to prefetch.
local selection = new_selection(open_lanes, indexes, keyed_lanes)
local due_left = request.due_max
if request.takes_suspect and due_left > 0 then
  due_left = due_left - selection.take(SUSPECTS, '-inf', NOW_TEXT, 1)
end
for priority = 1, request.lowest_priority do
  due_left = due_left - selection.take(priority, '-inf', NOW_TEXT, due_left)
end

local ahead_left = request.ahead_max
local ahead_until = digits(NOW_MS + request.look_ahead_ms)
for priority = 1, request.lowest_priority do
  ahead_left = ahead_left - selection.take(priority, '(' .. NOW_TEXT, ahead_until, ahead_left)
end

-- 4. Stage the pop: each job leaves its index, gets a lease, and is counted.
local reply = { NOW_US, '', '0', '0' }
local claimed = lease_selected(request, selection, indexes, limits, reply)
if claimed > 0 then
  hincr(KEY.holders, request.session, claimed)
  if last_heartbeat then
    beat = beat + 1
    session_write(request.session, beat, last_heartbeat)
  end
  for _, lane in ipairs(lanes) do
    if lane.claimed > 0 then
      hincr(KEY.totals, lane.queue .. ':running', lane.claimed)
    end
  end
end

-- 5. Write all that is staged, or nothing.
flush()
indexes.trim_damaged()

-- 6. Report when the next job of each lane may start.
local heads = read_heads(lanes, indexes, keyed_lanes, limits)
if claimed > 0 and request.publishes_heads then
  publish_drained(lanes)
end

reply[2] = table.concat(heads, ' ')
reply[3] = digits(indexes.damaged)
reply[4] = digits(beat)
return reply
