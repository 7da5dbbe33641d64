-- The outbox of a shard: jobs on their way to another shard. lua/README.md has the format of an entry.
--- @include clock
--- @include stage

local posted = nil

-- Stages an entry.
local function post(outbox, shard, letter, more, record)
  posted = math.max((posted or tonumber(redis.call('HGET', KEY.meta, 'posted') or '0')) + 1, tonumber(NOW_US))
  local number = digits(posted)
  hset(KEY.meta, 'posted', number)
  zadd(outbox, number, number .. ' ' .. shard .. ' ' .. letter .. ' ' .. #more .. '\n' .. more .. record)
end
