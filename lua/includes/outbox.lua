-- The outbox of a shard: jobs on their way to another shard.
--
-- It is a sorted set. An entry is `number shard letter length\n`, then so many bytes for arrive.lua, then the job's record.
-- The number is also its score. It comes from the clock, so that a shard which has lost data gives none twice.
--
-- The letter is n for a new job, c for a new job that may take its id from a finished one (a chain), m for a job that
-- moves with its id, and l for one that moves and has left its id to a newer job. It is a capital unless the entry must
-- arrive together with the one before it.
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
