#!lua flags=allow-oom
-- prune: applies retention to stored jobs, and removes expired jobs and ids, up to a bound.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  most jobs to remove, bytes of remembered ids, lanes. Then for each lane to prune: 0, or 1 and the policies in force
--       for its finished jobs and for its dead letters (see includes/finish.lua). The remaining lanes are their twins.
-- Returns { jobs, ids, 1 when the bound was reached else 0, milliseconds until something expires (0: maybe now)
--       or '', 1 when some lanes are not listed else 0, how many have left the list now, then for each lane to prune
--       how many dead letters of its queue retention had removed before this call }
--
-- With one queue for each customer there are many lanes, most of them idle. Above LISTED_MAX, lanes without waiting,
-- running or dead jobs leave the list that runners use. The next job puts its lane back. Until then `sizes` has their
-- names.
--
-- A finished index is in the order of the jobs' ends, so the oldest expire first. If its jobs have different ages, one
-- that stays longer may come before one that expires, and so may many spared dead letters. Then a sweep goes through
-- the index, one step for each call. If that takes several steps, the next expiry is unknown.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include lanes
--- @include finish
--- @include dates

local SWEEP, LISTED_MAX = 200, 1000
local limit = arguments.number()
local memory_bytes = arguments.number()
local jobs, remembered, next_end, has_more = 0, 0, NEVER, false

local function drop(lane, state, member, entry)
  jobs = jobs + 1
  if entry then
    remembered = remembered + drop_done(lane, state, member, entry)
    if state == 'd' then
      hincr(KEY.totals, lane.queue .. ':dropped', 1)
    end
  else
    zrem(lane[DONE[state]], member)
  end
end

local function sweep(lane, state)
  local key, field = lane[DONE[state]], lane.done .. ':' .. state .. ':at'
  local at = tonumber(redis.call('HGET', KEY.sizes, field) or '0')
  local members, gone = redis.call('ZRANGE', key, at, at + SWEEP - 1), 0
  for _, member in ipairs(members) do
    local entry = done_parse(member)
    if entry and entry.expire > NOW_MS then
      next_end = math.min(next_end, entry.expire)
    elseif not is_spared(lane, state, entry and entry.rid) then
      drop(lane, state, member, entry)
      gone = gone + 1
    end
  end
  if at > 0 or #members == SWEEP then
    next_end = NOW_MS
  end
  hset(KEY.sizes, field, #members < SWEEP and '0' or digits(at + #members - gone))
end

-- Iterates over the oldest `count` entries of an index. In most lanes few have expired, so it reads them in growing pages.
local function oldest_entries(key, count)
  local page = {}
  local page_start = 0
  local rank = 0
  return function()
    if rank == page_start + #page and rank < count then
      page = redis.call('ZRANGE', key, digits(rank), digits(math.min(4 * rank, count - 1)))
      page_start = rank
    end
    rank = rank + 1
    return page[rank - page_start]
  end
end

-- `count` is the number of entries in the finished index.
local function prune(lane, state, count)
  local gone, spared, most = 0, 0, limit - jobs
  for member in oldest_entries(lane[DONE[state]], math.min(count, most)) do
    local entry = done_parse(member)
    if entry and entry.expire > NOW_MS then
      next_end = math.min(next_end, entry.expire)
      break
    elseif is_spared(lane, state, entry and entry.rid) then
      spared = spared + 1
    else
      drop(lane, state, member, entry)
      gone = gone + 1
    end
  end
  local before = jobs - gone
  if spared == most or redis.call('HGET', KEY.sizes, lane.done .. ':' .. state .. AGES) == 'm' then
    if gone == 0 then
      sweep(lane, state)
    else
      next_end = NOW_MS
    end
  end
  has_more = has_more or (spared > 0 and jobs > before and gone + spared == most)
end

local STATES = { 'c', 'x', 'd' }
local all_lanes, lanes = lanes_read(arguments), {}
-- The finished indexes that have jobs.
local indexes = {}
while arguments.remain() do
  local lane, policies = all_lanes[#lanes + 1], {}
  lanes[#lanes + 1] = lane
  lane.dropped = redis.call('HGET', KEY.totals, lane.queue .. ':dropped') or '0'
  if arguments.number() == 1 then
    policies.c = policy_read(arguments)
    policies.x, policies.d = policies.c, policy_read(arguments)
  end

  local counts = {}
  for part = 1, 7 do
    counts[part] = redis.pcall('ZCARD', lane[part])
    -- A lane with another program's data instead of an index is skipped; `hourhand doctor` reports it.
    lane.foreign = lane.foreign or type(counts[part]) ~= 'number'
  end
  for _, state in ipairs(STATES) do
    if not lane.foreign and counts[DONE[state]] > 0 then
      indexes[#indexes + 1] = { lane = lane, state = state, count = counts[DONE[state]], policy = policies[state] }
    end
  end
end

-- No job goes by its stored date until all have the dates that are in force.
local dated = 0
for _, index in ipairs(indexes) do
  if index.policy and dated < limit then
    dated = dated + set_dates(index.lane, index.state, index.policy.age, limit - dated, drop)
  end
end
flush()
has_more = dated >= limit

for _, index in ipairs(indexes) do
  if dated < limit and jobs < limit then
    prune(index.lane, index.state, index.count)
  end
end
flush()

for _, index in ipairs(indexes) do
  if index.policy and (index.policy.count or index.policy.bytes) and jobs < limit then
    local batch = finish_batch(index.lane, index.state, index.policy)
    -- Trimming removes up to twice as many.
    batch.added = math.ceil(limit / 2)
    retain()
    jobs = jobs + (batch.removed or 0)
  end
end

local ids = 0
for _, memory in ipairs(MEMORIES) do
  for _, field in ipairs(redis.call('ZRANGEBYSCORE', memory.key, '-inf', digits(NOW_MS), 'LIMIT', 0, limit)) do
    ids = ids + 1
    forget_id(memory, field)
  end
end
flush()
trim_memory(memory_bytes, remembered + 100)
flush()
local first = NEVER
for _, memory in ipairs(MEMORIES) do
  first = math.min(first, tonumber(redis.call('ZRANGE', memory.key, 0, 0, 'WITHSCORES')[2]) or NEVER)
end
next_end = math.min(next_end, first)
local more = has_more or jobs >= limit or ids >= limit or (first < NEVER and memory_over(memory_bytes) > 0)
if more then
  next_end = NOW_MS
end
local again = next_end < NEVER and digits(math.max(next_end - NOW_MS, 0)) or ''

local function is_at_rest(lane)
  if lane.foreign or tonumber(redis.call('HGET', KEY.totals, lane.queue .. ':running') or '0') > 0 then
    return false
  end
  for _, part in ipairs({ 1, 2, 3, 4, DONE.d }) do
    if redis.call('ZCARD', lane[part]) > 0 then
      return false
    end
  end
  return true
end

local rested = 0
if redis.call('SCARD', KEY.lanes) > LISTED_MAX then
  for _, lane in ipairs(lanes) do
    if is_at_rest(lane) then
      redis.call('HSET', KEY.meta, 'unlisted', '1')
      if redis.call('SREM', KEY.lanes, lane.name) == 1 then
        redis.call('HINCRBY', KEY.sizes, lane.done .. ':c', 0)
        rested = rested + 1
      end
    end
  end
end
local unlisted = redis.call('HEXISTS', KEY.meta, 'unlisted')
local reply = { jobs, ids, more and 1 or 0, again, unlisted, rested }
for _, lane in ipairs(lanes) do
  reply[#reply + 1] = lane.dropped
end
return reply
