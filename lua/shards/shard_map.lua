#!lua flags=allow-oom
-- shard_map: reads this shard's copy of the map (runner/crates/redis/src/shards/map.rs), and adds facts to it. It also
-- removes reservations of ids that are over.
--
-- KEYS  meta, shards, outbox, reserved
-- ARGV  version and number of facts of the caller's map; 1 to store the version 0 if
--       there is none, else 0; then facts to add, each with its version, or with '' if it is new
-- Returns { entries of the outbox, 1 if the shard has a version else 0, { fact, version, ... } }; without the facts if
--       they are the caller's
--- @include clock
--- @include reserved

local META, MAP, OUTBOX, RESERVED = unpack(KEYS)
local STEP = 5000

local stored = redis.call('HGET', META, 'shards')
if not stored and ARGV[3] == '1' then
  stored = '0'
  redis.call('HSET', META, 'shards', stored)
end
local known = tonumber(stored or '0')
local version = known
for i = 4, #ARGV, 2 do
  local its = tonumber(ARGV[i + 1]) or math.max(version + 1, NOW_MS)
  redis.call('ZADD', MAP, 'GT', digits(its), ARGV[i])
  version = math.max(version, its)
end
if version > known then
  redis.call('HSET', META, 'shards', digits(version))
  redis.pcall('PUBLISH', string.sub(META, 1, -5) .. 'wake', 'shards ' .. digits(version))
end

end_reservations(RESERVED, STEP)

local reply = { redis.call('ZCARD', OUTBOX), (stored or version > 0) and 1 or 0 }
if version ~= tonumber(ARGV[1]) or redis.call('ZCARD', MAP) ~= tonumber(ARGV[2]) then
  reply[3] = redis.call('ZRANGE', MAP, '0', '-1', 'WITHSCORES')
  if version > 0 and tonumber(reply[3][#reply[3]]) ~= version then
    -- The map was deleted, but not its version. The guard would refuse every caller as out of date.
    redis.call('HSET', META, 'shards', reply[3][#reply[3]] or '0')
  end
end
return reply
