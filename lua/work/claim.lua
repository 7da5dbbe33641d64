#!lua flags=allow-oom
-- claim: leases the due jobs of some lanes to a session.
--
-- KEYS  those of KEY below, then for each lane its due indexes: high, normal, low, suspects. If a lane has keys or limits over
--       all runners, the seven keys of gates come last, and then ids, logs, memory and made.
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
--
-- Each key and each function costs every call. So this script doesn't get all globals, and defines
-- what few claims need only at its first use.
local KEY = {
  jobs = KEYS[1], running = KEYS[2], paused = KEYS[3], totals = KEYS[4], sessions = KEYS[5], holders = KEYS[6], meta = KEYS[7],
  past = KEYS[8], sizes = KEYS[9], recalls = KEYS[10], orphans = KEYS[11], malformed = KEYS[12],
  wake = string.sub(KEYS[1], 1, -#'jobs' - 1) .. 'wake',
}
local GLOBALS = 12
--- @include clock
--- @include stage
--- @include session
--- @include claim/request
--- @include claim/indexes
--- @include claim/selection
--- @include claim/leasing
--- @include claim/heads

local function define_lazy_functions()
--- @include claim/keyed_lanes
--- @include claim/limits
--- @include claim/postponing
  return { new_keyed_lanes = new_keyed_lanes, new_claim_limits = new_claim_limits, watch_gates = watch_gates, postpone = postpone }
end

local defined = nil
local function lazy_functions()
  defined = defined or define_lazy_functions()
  return defined
end

-- 1. Read the request, and check its session.
local request = read_claim_request()
local lanes = request.lanes
local beat, last_heartbeat = session_read(request.session)
if #lanes == 0 or beat < request.known_beat then
  return { NOW_US, string.rep('- ', #lanes), '0', digits(beat) }
end

local open_lanes = open_lanes_of(lanes)
local groups = request.needs_groups and group_by_kind(open_lanes)
local indexes = new_due_indexes(open_lanes)

-- 2. Apply keys, and limits over all runners. In a claim of plain jobs, both of these stay nil.
local keyed_lanes = nil
local limits = nil
if request.has_keys or request.has_limits then
  KEY.lines, KEY.open, KEY.gates, KEY.holds, KEY.places, KEY.rests, KEY.members, KEY.ids, KEY.logs, KEY.memory, KEY.made =
    unpack(KEYS, GLOBALS + 4 * #lanes + 1)
  if request.has_keys then
    keyed_lanes = lazy_functions().new_keyed_lanes(indexes)
    keyed_lanes.pair(open_lanes)
  end
  limits = lazy_functions().new_claim_limits(keyed_lanes)
  limits.restrict(request, groups)
end

-- 3. Select entries of the due indexes: one suspect, the due jobs by priority, and then the jobs to prefetch.
local select_entries, slices = new_selection(open_lanes, indexes, keyed_lanes)
local due_left = request.due_max
if request.takes_suspect and due_left > 0 then
  due_left = due_left - select_entries(SUSPECTS, '-inf', NOW_TEXT, 1)
end
for priority = 1, request.lowest_priority do
  due_left = due_left - select_entries(priority, '-inf', NOW_TEXT, due_left)
end

local ahead_left = request.ahead_max
if ahead_left > 0 then
  local ahead_until = digits(NOW_MS + request.look_ahead_ms)
  for priority = 1, request.lowest_priority do
    ahead_left = ahead_left - select_entries(priority, '(' .. NOW_TEXT, ahead_until, ahead_left)
  end
end

local reply = { NOW_US, '', '0', '0' }
local claimed = 0
if slices[1] then
  -- 4. Stage the pop: each job leaves its index, and gets a lease.
  claimed = lease_slices(request, slices, indexes, keyed_lanes, limits, lazy_functions, reply)

  -- 5. Write all of it, or nothing. A runner that could not write the completion of a job gets none. A job in a gate is
  -- settled by settle.lua, so its keys are checked too. In other claims, the last two keys of each list are nil.
  local sorted_sets = (limits or indexes.damaged > 0) and { KEY.orphans, KEY.malformed, KEY.memory, KEY.made } or {}
  check_before_writes({ KEY.running, KEY.holders, KEY.totals, KEY.past, KEY.sizes, KEY.recalls, KEY.ids, KEY.logs }, sorted_sets)
  write_stages(limits and lazy_functions().watch_gates)
  indexes.trim_damaged()
end

if claimed > 0 then
  redis.call('HINCRBY', KEY.holders, request.session, digits(claimed))
  for i = 1, #lanes do
    if lanes[i].claimed > 0 then
      redis.call('HINCRBY', KEY.totals, lanes[i].queue .. ':running', digits(lanes[i].claimed))
    end
  end
  if last_heartbeat then
    beat = beat + 1
    redis.call('HSET', KEY.sessions, request.session, session_text(beat, last_heartbeat))
  end
end

-- 6. Report when the next job of each lane may start.
reply[2] = read_heads(lanes, indexes, keyed_lanes, limits)
if claimed > 0 and request.publishes_heads then
  publish_drained(lanes)
end

reply[3] = digits(indexes.damaged)
reply[4] = digits(beat)
return reply
