#!lua flags=allow-oom
-- recall: asks runners to release prefetched jobs of a queue, in one step through the leases.
--
-- KEYS  the globals
-- ARGV  queue, cursor ('0' at first), about how many leases to read, the last place that counts (empty for all)
-- Returns { next cursor ('0' at the end), how many prefetched jobs there were }
--- @include globals
--- @include flush
--- @include lease

local queue = ARGV[1]
local step = redis.call('HSCAN', KEY.running, ARGV[2], 'COUNT', ARGV[3])
local mark = tonumber(ARGV[4]) or math.huge
local held, sessions = 0, {}
for i = 1, #step[2], 2 do
  local lease = lease_parse(step[2][i], step[2][i + 1])
  if lease and lease.queue == queue and is_held(lease) and tonumber(lease.order) <= mark then
    held = held + 1
    if not redis.call('HGET', KEY.recalls, lease.rid) then
      hset(KEY.recalls, lease.rid, recall_text(lease, 'r'))
      sessions[lease.session] = true
    end
  end
end
flush()
for session in pairs(sessions) do
  redis.pcall('PUBLISH', KEY.wake, 'recall ' .. session)
end
return { step[1], held }
