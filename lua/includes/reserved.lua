-- Ids that are reserved for shard 0, so that no new job may get them in this shard: see lua/README.md. A reservation
-- lasts several times as long as a caller needs from asking for an id to writing its job.
--- @include clock

local RESERVED_MS, ON_ITS_WAY = 30000, 1e15

-- Removes up to so many reservations that are over.
local function end_reservations(key, most)
  local over = redis.call('ZCARD', key) > 0 and math.min(redis.call('ZCOUNT', key, '-inf', NOW_TEXT), most) or 0
  if over > 0 then
    redis.call('ZREMRANGEBYRANK', key, 0, over - 1)
  end
end
