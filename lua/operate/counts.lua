#!lua flags=no-writes,allow-oom
-- counts: counts the jobs in some lanes.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  lanes
-- Returns { now_ms, stale, orphans, quarantined, then for each lane: waiting, ready, overdue, blocked, prefetched,
--       earliest due_ms or '', the same with blocked jobs, new dead letters, the first one's end or '', completed, cancelled,
--       dead, and of its queue: totals of enqueued, completed, failed and dropped dead jobs, leases, 1 when it is paused else 0 }
--
-- A job that is due and waits for its key is blocked, and neither ready nor overdue. Prefetched jobs count as scheduled.
-- Telling them from running ones means to read all leases, so it is done only while there are few.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include lease
--- @include lanes
--- @include due_since

local LEASES_READ_MAX, OVERDUE_MS, NEW_DEAD_MS = 1000, 1000, 600000
local lanes = lanes_read(arguments)
local held = {}
if redis.call('HLEN', KEY.running) <= LEASES_READ_MAX then
  for _, text in ipairs(redis.call('HVALS', KEY.running)) do
    local lease = lease_parse('', text)
    if lease and tonumber(lease.due) > NOW_MS then
      local name = lease.queue .. ':' .. lease.kind
      held[name] = (held[name] or 0) + 1
    end
  end
end

local reply = {
  digits(NOW_MS), redis.call('HGET', KEY.meta, 'stale') or '0', redis.call('ZCARD', KEY.orphans), redis.call('ZCARD', KEY.malformed),
}
local function add(value)
  reply[#reply + 1] = value
end
local function read_due(member, due)
  return due, member
end
local function read_open(entry)
  return string.match(entry, '^[^\31]*\31%a(' .. string.rep('%d', 16) .. ')([%d%.]+)')
end
for _, lane in ipairs(lanes) do
  local waiting, ready, overdue, blocked, head, first = 0, 0, 0, 0, nil, nil
  local keyed = string.sub(lane.kind, -2) == KEYED
  for part = 1, 4 do
    local jobs = redis.call('ZCARD', lane[part])
    if jobs > 0 then
      waiting = waiting + jobs
      local due_now = redis.call('ZCOUNT', lane[part], '-inf', digits(NOW_MS))
      local due = due_since(lane[part], 0, math.max(due_now - 1, 0), read_due)
      if keyed then
        first = math.min(first or due, due)
        local free = math.min(gates().count(lane.name, part, NOW_MS), due_now)
        blocked, due_now = blocked + due_now - free, free
        overdue = overdue + gates().count(lane.name, part, NOW_MS - OVERDUE_MS)
        local at = free > 0 and redis.call('ZLEXCOUNT', KEY.open, '-', '(' .. lane.name .. '\31' .. string.sub(lane[part], -1))
        due = at and due_since(KEY.open, at, at + free - 1, read_open) or gates().head(lane.name, part)
      end
      ready = ready + due_now
      head = head and due and math.min(head, due) or head or due
      if not keyed and due_now > 0 then
        overdue = overdue + redis.call('ZCOUNT', lane[part], '-inf', digits(NOW_MS - OVERDUE_MS))
      end
    end
  end
  add(waiting)
  add(ready)
  add(head and head <= NOW_MS - OVERDUE_MS and overdue or 0)
  add(blocked)
  add(held[lane.name] or 0)
  add(head and digits(head) or '')
  add(first and digits(first) or '')
  local dead, from = redis.call('ZCARD', lane[7]), digits(NOW_MS - NEW_DEAD_MS)
  local new = dead > 0 and redis.call('ZCOUNT', lane[7], from, '+inf') or 0
  add(new)
  add(new > 0 and redis.call('ZRANGE', lane[7], digits(dead - new), digits(dead - new), 'WITHSCORES')[2] or '')
  add(redis.call('ZCARD', lane[5]))
  add(redis.call('ZCARD', lane[6]))
  add(dead)
  local queue = lane.queue
  local totals = redis.call('HMGET', KEY.totals, queue .. ':enqueued', queue .. ':completed', queue .. ':failed',
    queue .. ':dropped', queue .. ':running')
  for i = 1, 5 do
    add(totals[i] or '0')
  end
  add(redis.call('SISMEMBER', KEY.paused, queue))
end
return reply
