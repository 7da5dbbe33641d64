-- Puts jobs into the due indexes of their lanes, and signals lanes that have become claimable earlier.
--- @include clock
--- @include stage
--- @include member
--- @include past
local heads = {}

-- The member of a new job. A record has no negative delay, so a job that is due before its enqueue gets a past.
local function new_member(rid, due, accepted)
  if tonumber(due) >= accepted then
    return rid
  end
  hset(KEY.past, rid, past_text(past_fresh(0, 0, digits(tonumber(due)), rid)))
  return member_long(rid, rid, 0, 0)
end

-- Stages a job for the index `key` of a lane, and notes the earliest for `publish_heads`.
local function wait_in(key, lane, due, member)
  zadd(key, due, member)
  local head = heads[key]
  local number = tonumber(due)
  if not head then
    local first = redis.call('ZRANGE', key, '0', '0', 'WITHSCORES')
    heads[key] = { lane = lane, before = tonumber(first[2]), due = number }
  elseif number < head.due then
    head.due = number
  end
end

-- Stages the past of a waiting job, and its place in its lane.
local function wait_with_past(lane, rid, priority, past)
  hset(KEY.past, rid, past_text(past))
  wait_in(lane[part_of(priority, past.crashes)], lane.name, past.due, member_long(past.order, rid, past.attempt, past.crashes))
end

-- Call this after `flush`. Runners know when the first job is due, so later ones need no signal.
local function publish_heads()
  for _, head in pairs(heads) do
    if not head.before then
      -- The lane may have been idle: see prune.lua.
      redis.call('SADD', KEY.lanes, head.lane)
    end
    if not head.before or head.due < head.before then
      redis.pcall('PUBLISH', KEY.wake, 'due ' .. head.lane .. ' ' .. string.format('%.0f', head.due))
    end
  end
  heads = {}
end
