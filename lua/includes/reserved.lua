-- Ids that are reserved for shard 0: `queue/id` by the time until which no new job may get it in this shard. That is
-- several times as long as a caller needs from asking for an id to writing its job. While a job is in the outbox, its
-- score is ON_ITS_WAY plus the number of its entry.
--- @include clock

local RESERVED_MS, ON_ITS_WAY = 30000, 1e15

-- Removes up to so many reservations that are over.
local function end_reservations(key, most)
  local over = redis.call('ZCARD', key) > 0 and math.min(redis.call('ZCOUNT', key, '-inf', NOW_TEXT), most) or 0
  if over > 0 then
    redis.call('ZREMRANGEBYRANK', key, 0, over - 1)
  end
end
