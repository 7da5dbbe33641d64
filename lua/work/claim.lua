#!lua flags=allow-oom
-- claim: leases the due jobs of some lanes to a session.
--
-- KEYS  the globals, then for each lane its due indexes: high, normal, low, suspects
-- ARGV  session, first token, due_max, ahead_max, look_ahead_ms, suspect (1 or 0), bytes_max, the highest beat
--       that the session knows, 1 to tell all runners what is left (else 0), the lowest priority (1 to 3), then
--       for each lane: queue, kind, and the settings of its kind. These are
--       `max_attempts`, or `max_attempts weight kind_max attempts_cap`: attempts for jobs without a setting, turns (1),
--       most jobs in this claim (-), most attempts of any job (-). For a kind with limits over all runners seven more
--       follow: most jobs at once (-), microseconds between starts (-) and how many unused ones count (1); the same
--       three for each key; 1 if a dead letter keeps its ordering key
-- Returns { now_us, what is left, damaged, the session's beat or 0, then for each job: record id, record, lease
--       (see includes/lease.lua) }. Due jobs come first, in the order in which they should start. What is left has for
--       each lane, in order and separated by spaces, the due time of its first job, then a slash and that of its first
--       suspect; - for none.
--
-- It takes nothing if the session's beat is lower than the one it knows, or unknown. Then the store has lost data, or
-- others took the session for lost, and the jobs that wait here may be in flight there. A claim that takes jobs counts
-- the beat up, so that a lost claim shows.
--
-- It removes exactly what it returns (rule 5). Priorities are strict over all lanes. Within a priority, kinds share by
-- their weights, and the lanes of a kind share equally. Records end at bytes_max in all; a larger one travels alone
-- (rule 6).
--
-- Damaged entries leave the index. Those without a valid name or due time go to the dirt; those without a record of
-- this lane go to the orphans. An index with foreign data is skipped, so that it stops no other lane.
--
-- A lane for jobs with a key (its kind ends with `.-`) is claimed by what includes/gates.lua says. If it has the same
-- settings as the lane of its kind, the two are claimed as one. If it has others, the jobs of that lane are claimed only to
-- get their keys.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include member
--- @include leased
--- @include past
--- @include holders

local SET_ASIDE_MAX = 10000
local session = arguments.text()
local first_token = arguments.number()
local due_max = arguments.number()
local ahead_max = arguments.number()
local look_ahead_ms = arguments.number()
local takes_suspect = arguments.text() == '1'
local bytes_max = arguments.number()
local told = arguments.number()
local tells_heads = arguments.text() == '1'
local lowest = arguments.number()
local beat, said = string.match(redis.call('HGET', KEY.sessions, session) or '', '^(%d+)( .*)$')
beat = tonumber(beat or '0')

local lanes, queues = {}, {}
while arguments.remain() do
  local i = #lanes + 1
  local queue, kind, settings = arguments.texts(3)
  local lane = leasing_lane(queue, kind, settings)
  lane.claimed, lane.serves, lane.settings = 0, kind, lane.max
  if string.sub(kind, -2) == KEYED then
    lane.serves, lane.name = string.sub(kind, 1, -3), queue .. ':' .. kind
  end
  if string.find(lane.max, ' ', 1, true) then
    local max, turns, room, cap, limits = string.match(lane.max, '^(%d+) (%d+) (%S+) (%S+)(.*)$')
    lane.max, lane.turns, lane.room, lane.cap = max, tonumber(turns), tonumber(room), tonumber(cap)
    lane.limits = limits ~= '' and limits
  end
  for part = 1, 4 do
    lane[part] = KEYS[GLOBALS + 4 * (i - 1) + part]
  end
  lanes[i], queues[i] = lane, queue
end
if #lanes == 0 or beat < told then
  return { NOW_US, string.rep('- ', #lanes), '0', digits(beat) }
end
local open_lanes = {}
for i, paused in ipairs(redis.call('SMISMEMBER', KEY.paused, unpack(queues))) do
  if paused == 0 then
    open_lanes[#open_lanes + 1] = lanes[i]
  end
end

-- The entries to claim, in the order in which they should start. Each entry is one place in all four lists.
local from_lane, from_part, members, dues = {}, {}, {}, {}
-- For each index, how many of its first entries are claimed. False once there is a gap.
local first_of = {}
-- The gates of jobs with a key, and when they may start, by their members.
local opened = {}

-- The limits over all runners of a kind, and how many of its jobs may start now.
local function read_limits(kind, lane)
  local most, interval, burst, key_interval, key_burst, keeps = string.match(lane.limits, '^ (%S+) (%S+) (%S+) %S+ (%S+) (%S+) (%S+)$')
  kind.gate, kind.most, kind.interval, kind.burst = 'k' .. lane.serves, tonumber(most), tonumber(interval), tonumber(burst)
  kind.keys = { interval = tonumber(key_interval), burst = tonumber(key_burst), keeps = keeps == '1' }
  if kind.most then
    kind.room = math.min(kind.room or math.huge, math.max(kind.most - gates().taken(kind.gate), 0))
  end
  if kind.interval then
    local late = tonumber(NOW_US) - gates().rates.next_start(kind.gate, kind.interval, kind.burst)
    kind.room = math.min(kind.room or math.huge, late < 0 and 0 or math.floor(late / kind.interval) + 1)
  end
end

-- Notes the limits of each key, for the scripts that end jobs.
local function note_limits(lane)
  local field, none = 'c' .. lane.name, '- - 1'
  local wanted = string.match(lane.limits or '', '^ %S+ %S+ %S+ (%S+ %S+ %S+)') or none
  if (redis.call('HGET', KEY.gates, field) or none) ~= wanted then
    if wanted == none then
      redis.call('HDEL', KEY.gates, field)
    else
      redis.call('HSET', KEY.gates, field, wanted)
    end
    local interval, burst = string.match(wanted, '(%S+) (%S+)$')
    gates().rates.limits_changed(lane.name, tonumber(interval), tonumber(burst))
  end
end

-- Also in a paused queue. A claim that only looks need not know the limits.
for _, lane in ipairs(KEY.open and due_max + ahead_max > 0 and lanes or {}) do
  if lane.name then
    note_limits(lane)
  end
end

-- The kinds of the open lanes, in the order of the request, with their lanes. `room` is nil without a limit.
local kinds, by_kind, without_keys, weighted = {}, {}, {}, false
for _, lane in ipairs(open_lanes) do
  local name = lane.serves .. ' ' .. lane.settings
  local kind = by_kind[name]
  if not kind then
    kind = { lanes = {}, by_queue = {}, weight = lane.turns or 1, room = lane.room }
    by_kind[name], kinds[#kinds + 1] = kind, kind
    weighted = weighted or kind.weight > 1
    if lane.limits then
      read_limits(kind, lane)
    end
  end
  local plain = lane.name and kind.by_queue[lane.queue]
  if plain then
    plain.with_keys = lane
  else
    kind.lanes[#kind.lanes + 1], kind.by_queue[lane.queue] = lane, not lane.name and lane or nil
  end
  if lane.name and not plain and without_keys[lane.queue .. ':' .. lane.serves] then
    without_keys[lane.queue .. ':' .. lane.serves].claimed_text = ' 0' .. NOW_TEXT .. ' '
  end
  lane.of, without_keys[lane.queue .. ':' .. lane.kind] = kind, lane
end

local damaged, unreadable = 0, {}

-- The entries of an index. An index with foreign data has none, and is counted once.
local function entries(command, key, ...)
  local found = redis.pcall(command, key, ...)
  if not found.err then
    return found
  elseif not string.find(found.err, 'WRONGTYPE', 1, true) then
    error(found)
  elseif not unreadable[key] then
    unreadable[key], damaged = true, damaged + 1
  end
  return {}
end

-- Shares `want` among `open`: `take(one, ask)` takes up to `ask` from one of them, and returns how many it got. Returns
-- how many were taken in all, and those that may have more; those that were not asked in the last round come first.
local function share_out(open, want, take)
  local got = 0
  while got < want and #open > 0 do
    local turns = #open
    if weighted then
      turns = 0
      for _, one in ipairs(open) do
        turns = turns + (one.weight or 1)
      end
    end
    -- Rounded down, so that none begins a second turn before all had a first. The rest goes round again.
    local share, next_round, asked = math.max(1, math.floor((want - got) / turns)), {}, {}
    for _, one in ipairs(open) do
      local ask = math.min(share * (one.weight or 1), want - got)
      if ask <= 0 then
        next_round[#next_round + 1] = one
      else
        local taken = take(one, ask)
        got = got + taken
        if taken == ask then
          asked[#asked + 1] = one
        end
      end
    end
    for _, one in ipairs(asked) do
      next_round[#next_round + 1] = one
    end
    open = next_round
  end
  return got, open
end

-- Interleaves lists: one item of each in a turn, or as many as its weight.
local function in_turns(lists)
  local all, turn = {}, 1
  while #lists > 0 do
    local longer = {}
    for _, list in ipairs(lists) do
      local weight = list.weight or 1
      for at = weight * (turn - 1) + 1, weight * turn do
        all[#all + 1] = list[at]
      end
      if list[weight * turn] then
        longer[#longer + 1] = list
      end
    end
    lists, turn = longer, turn + 1
  end
  return all
end

-- Adds entries of one part of a lane, as alternating members and due times.
local function add(lane, part, found)
  local n = #members
  for i = 1, #found, 2 do
    n = n + 1
    from_lane[n], from_part[n], members[n], dues[n] = lane, part, found[i], found[i + 1]
    if lane.with_keys and opened[found[i]] then
      from_lane[n] = lane.with_keys
    end
  end
end

-- Adds the entries of several lanes, interleaved.
local function add_in_turns(part, lists)
  local turns = {}
  for i, kind in ipairs(kinds) do
    local of_kind = {}
    for _, lane in ipairs(kind.lanes) do
      local found, list = lists[lane] or {}, {}
      for at = 1, #found, 2 do
        list[#list + 1] = { lane, found[at], found[at + 1] }
      end
      of_kind[#of_kind + 1] = list
    end
    turns[i] = in_turns(of_kind)
    turns[i].weight = kind.weight
  end
  for _, entry in ipairs(in_turns(turns)) do
    add(entry[1], part, { entry[2], entry[3] })
  end
end

-- The first `count` entries of a lane and of its lane for keys, by the time at which they may start and by their order.
-- Also returns how many are of the first.
local function merged(plain, keyed, count)
  local all, i, k = {}, 1, 1
  while #all < 2 * count and (plain[i] or keyed[k]) do
    local due, at = tonumber(plain[i + 1] or ''), keyed[k] and opened[keyed[k]].at
    if not at or (due and (due < at or (due == at and plain[i] < keyed[k]))) then
      all[#all + 1], all[#all + 2], i = plain[i], plain[i + 1], i + 2
    else
      all[#all + 1], all[#all + 2], k = keyed[k], keyed[k + 1], k + 2
    end
  end
  return all, (i - 1) / 2
end

-- Adds up to `want` entries between two due times from one part of all lanes, shared fairly. Returns their number.
local function fair(part, from, to, want)
  local lists, counts, open, filled = {}, {}, {}, {}
  for _, kind in ipairs(kinds) do
    kind.open = kind.lanes
    -- With a rate, jobs start when they are claimed.
    if kind.room ~= 0 and (from == '-inf' or not kind.interval) then
      open[#open + 1] = kind
    end
  end
  local function read(lane, ask)
    local skip = counts[lane] or 0
    if not lane.name then
      return entries('ZRANGEBYSCORE', lane[part], from, to, 'WITHSCORES', 'LIMIT', digits(skip), digits(ask))
    elseif lane.of.keys and lane.of.keys.interval and from ~= '-inf' then
      return {}
    end
    return gates().open(lane, part, from, to, skip, ask, opened)
  end
  local function take_of_lane(lane, ask)
    local list, found, keyed = lists[lane], read(lane, ask), lane.with_keys
    local own = #found / 2
    if keyed then
      found, own = merged(found, read(keyed, ask), ask)
      counts[keyed] = (counts[keyed] or 0) + #found / 2 - own
    end
    counts[lane] = (counts[lane] or 0) + own
    if not list then
      lists[lane] = found
      filled[#filled + 1] = #found > 0 and lane or nil
    else
      local at = #list
      for i = 1, #found do
        list[at + i] = found[i]
      end
    end
    return #found / 2
  end
  local got = share_out(open, want, function(kind, ask)
    local taken = nil
    taken, kind.open = share_out(kind.open, math.min(ask, kind.room or ask), take_of_lane)
    kind.room = kind.room and kind.room - taken
    return taken
  end)
  for lane, count in pairs(counts) do
    local key = lane[part]
    if count > 0 then
      first_of[key] = from == '-inf' and first_of[key] == nil and not lane.name and count
    end
  end
  if #filled == 1 then
    add(filled[1], part, lists[filled[1]])
  elseif got > 0 then
    add_in_turns(part, lists)
  end
  return got
end

local left = due_max
if takes_suspect and left > 0 then
  left = left - fair(4, '-inf', NOW_TEXT, 1)
end
for part = 1, lowest do
  left = left - fair(part, '-inf', NOW_TEXT, left)
end
left = ahead_max
for part = 1, lowest do
  left = left - fair(part, '(' .. NOW_TEXT, digits(NOW_MS + look_ahead_ms), left)
end

-- The entries that leave each index. If they are its first ones, they are removed by rank, which is cheaper.
local leaving = {}
local function leave(n)
  local key = from_lane[n][from_part[n]]
  local list = leaving[key]
  if not list then
    list = {}
    leaving[key] = list
  end
  list[#list + 1] = members[n]
end

-- Moves a damaged entry out of its index, for people to look at.
local function set_aside(n, where)
  local lane = from_lane[n]
  damaged = damaged + 1
  leave(n)
  zadd(where, NOW_TEXT, lane.queue .. ':' .. lane.kind .. ' ' .. dues[n] .. ' ' .. members[n])
end

local record_max = tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0')
local bounded = #members * record_max > bytes_max
local places, rids, bytes = {}, {}, 0
for n, member in ipairs(members) do
  local rid = #member == 14 and member or member_parse(member)
  -- A positive number begins with a digit from 1 on, or is small.
  if not rid or (string.byte(dues[n]) <= 48 and tonumber(dues[n]) <= 0) then
    set_aside(n, KEY.dirt)
  else
    bytes = bytes + (bounded and redis.call('HSTRLEN', KEY.jobs, rid) or 0)
    if bytes > bytes_max and #rids > 0 then
      break
    end
    local k = #rids + 1
    places[k], rids[k] = n, rid
  end
end

-- Notes the places of a claimed job, and its start for the rates. One that has expired only holds its key until it is
-- settled.
local function pass_gates(lane, rid, member, expired)
  local kind, gate = lane.of, lane.name and opened[member].gate
  local keys, held = kind.keys or {}, {}
  if kind.most and not expired then
    held[1] = kind.gate
  end
  if kind.interval and not expired then
    held[#held + 1] = gates().rates.draw(kind.gate, kind.interval, kind.burst)
  end
  if gate then
    local letter = string.sub(gate, 1, 1)
    held[#held + 1] = (keys.keeps and letter == 'o' and '!' or '') .. gate
    if keys.interval and letter == 'l' and gate ~= gates().own(lane.name, rid) and not expired then
      held[#held + 1] = gates().rates.draw(gate, keys.interval, keys.burst)
    end
  end
  if held[1] then
    pending.taking[rid] = table.concat(held, '\30')
  end
end

local function will_not_start(rid, record)
  return (record_value(record, 'hourhand.deadline') or record_value(record, 'hourhand.expires_in')) and has_expired(stored(rid, record))
end

-- Gives a job a later due time if an earlier job of its id may still run, and returns whether it did.
-- runner/crates/sqlite/src/work/claim.rs has the same rule.
local function postpone(n, job)
  if not job or meta_value(meta_in(job.options), 'hourhand.ordering_key')
    or has_started(job.past) or has_expired(job) or not earlier_jobs(job)[1] then
    return false
  end
  local past = job.past and past_parse(job.past) or past_fresh(0, 0, '', job.rid)
  past.due = digits(NOW_MS + look_ahead_ms + math.min(math.max(math.floor((NOW_MS - job.accepted) / 10), 100), 30000))
  hset(KEY.past, job.rid, past_text(past))
  zadd(from_lane[n][from_part[n]], past.due, member_long(past.order, job.rid, past.attempt, past.crashes))
  return true
end

local reply = { NOW_US, '', '0', '0' }
local running = stage(KEY.running, 'hash').set
local claimed, filled, shown = 0, #running, #reply
for k, record in ipairs(hmget(KEY.jobs, rids)) do
  local n, rid = places[k], rids[k]
  local lane, member = from_lane[n], members[n]
  local lease = lease_text(session, first_token + claimed, lane, from_part[n], rid, member, dues[n], record)
  if not lease then
    set_aside(n, KEY.orphans)
  elseif string.find(record, '"hourhand.follows"', 1, true) and postpone(n, stored(rid, record)) then
    leave(n)
  else
    leave(n)
    running[filled + 1], running[filled + 2] = rid, lease
    filled = filled + 2
    lane.claimed = lane.claimed + 1
    if lane.name or lane.limits then
      pass_gates(lane, rid, member, lane.limits and will_not_start(rid, record))
    end
    reply[shown + 1], reply[shown + 2], reply[shown + 3] = rid, record, lease
    shown, claimed = shown + 3, claimed + 1
  end
end
for key, list in pairs(leaving) do
  if first_of[key] == #list then
    stage(key, 'zset').first = #list
  else
    stage(key, 'zset').del = list
  end
end
if claimed > 0 then
  hincr(KEY.holders, session, claimed)
  if said then
    beat = beat + 1
    hset(KEY.sessions, session, digits(beat) .. said)
  end
  for _, lane in ipairs(lanes) do
    if lane.claimed > 0 then
      hincr(KEY.totals, lane.queue .. ':running', lane.claimed)
    end
  end
end
flush()
if damaged > 0 then
  redis.call('ZREMRANGEBYRANK', KEY.orphans, 0, -SET_ASIDE_MAX - 1)
  redis.call('ZREMRANGEBYRANK', KEY.dirt, 0, -SET_ASIDE_MAX - 1)
end

-- When a kind that has reached a limit may go on, in ms. A free place is signalled, so a look each second is enough.
local LOOK_MS = 1000
local function held_back(kind, lane)
  local until_ms = kind.most and gates().taken(kind.gate) >= kind.most and NOW_MS + LOOK_MS or 0
  if kind.interval then
    until_ms = math.max(until_ms, math.ceil(gates().rates.next_start(kind.gate, kind.interval, kind.burst) / 1000))
  end
  -- The lane gets a signal when a place or a start comes back.
  local names, name = until_ms > NOW_MS + 1 and (redis.call('HGET', KEY.gates, kind.gate) or ''), lane.queue .. ':' .. lane.kind
  if names and not string.find(' ' .. names .. ' ', ' ' .. name .. ' ', 1, true) and #names < 8000 then
    redis.call('HSET', KEY.gates, kind.gate, names .. ' ' .. name)
  end
  return until_ms
end

-- When the first job in a part of a lane for keys may start. If a rate holds it back for longer than it can, the clock was
-- set back.
local function head_with_key(lane, part)
  local keys, at, due = lane.of.keys, gates().head(lane.name, part)
  if keys and keys.interval and at and at > math.max(due, NOW_MS + keys.interval / 1000 + 2) then
    gates().rates.limits_changed(lane.name, keys.interval, keys.burst)
    at = gates().head(lane.name, part)
  end
  return at
end

local heads = {}
for i, lane in ipairs(lanes) do
  local first, suspect = nil, nil
  for part = 1, lane.of and 4 or 0 do
    local head = lane.name and head_with_key(lane, part)
      or not lane.name and entries('ZRANGEBYSCORE', lane[part], '-inf', '+inf', 'WITHSCORES', 'LIMIT', '0', '1')[2]
    local due = head and math.max(tonumber(head), 0)
    if part == 4 then
      suspect = due
    elseif due and (not first or due < first) then
      first = due
    end
  end
  if lane.limits and (first or suspect) then
    local from = held_back(lane.of, lane)
    first, suspect = first and math.max(first, from), suspect and math.max(suspect, from)
  end
  heads[i] = (first and digits(first) or '-') .. (suspect and '/' .. digits(suspect) or '')
end
reply[2] = table.concat(heads, ' ')
-- Where jobs are still due, the others look anyway. Lanes with limits or suspects need a look too, and so do those beside
-- one for jobs with a key.
if claimed > 0 and tells_heads then
  local beside, left = {}, {}
  for _, lane in ipairs(lanes) do
    if lane.name then
      beside[lane.queue .. ':' .. lane.serves] = true
    end
  end
  for i, lane in ipairs(lanes) do
    local name, due_ms = lane.queue .. ':' .. lane.kind, tonumber(heads[i])
    if lane.claimed > 0 and not lane.name and not lane.limits and not beside[name] and (heads[i] == '-' or due_ms and due_ms > NOW_MS) then
      left[#left + 1] = name .. ' ' .. heads[i]
    end
  end
  if #left > 0 then
    redis.pcall('PUBLISH', KEY.wake, 'heads ' .. table.concat(left, ' '))
  end
end
reply[3] = digits(damaged)
reply[4] = digits(beat)
return reply
