-- Staged writes. A script first reads and decides, and stages what it will write. It then checks the type of every key that it
-- will touch, and writes, usually through flush.lua. So foreign data under one of our names, or an earlier error, leaves
-- everything as it was (rule 7).
--- @include clock
--- @include chunked
--- @include sequence

-- The stages by key, and in the order of their first use.
local staged, stages = {}, {}

local function stage(key, type)
  local found = staged[key]
  if not found then
    found = { key = key, type = type, del = {}, set = {}, add = {} }
    staged[key] = found
    stages[#stages + 1] = found
  end
  return found
end

local function hset(key, field, value)
  local set = stage(key, 'hash').set
  set[#set + 1] = field
  set[#set + 1] = value
end

local function hdel(key, field)
  local del = stage(key, 'hash').del
  del[#del + 1] = field
end

local function hincr(key, field, number)
  local add = stage(key, 'hash').add
  add[field] = (add[field] or 0) + number
end

local function zadd(key, score, member)
  local set = stage(key, 'zset').set
  set[#set + 1] = score
  set[#set + 1] = member
end

local function zrem(key, member)
  local del = stage(key, 'zset').del
  del[#del + 1] = member
end

local function expect(type_of_key, key)
  local answer = redis.pcall(type_of_key == 'hash' and 'HLEN' or 'ZCARD', key)
  if type(answer) == 'table' and answer.err then
    error({ err = 'HOURHAND_WRONGTYPE ' .. key .. ' is not ours: expected a ' .. type_of_key })
  end
end

-- Fails if one of these keys has another type, or if this user may not write.
local function check_before_writes(hashes, sorted_sets)
  for _, key in ipairs(hashes) do
    expect('hash', key)
  end
  for _, key in ipairs(sorted_sets) do
    expect('zset', key)
  end

  -- A user who lacks one of these would leave half of a step. All take three arguments.
  for _, command in ipairs({ 'HSET', 'HDEL', 'HINCRBY', 'SADD', 'ZADD', 'ZREM', 'ZREMRANGEBYRANK' }) do
    if not redis.acl_check_cmd(command, KEY.jobs, '0', '0') then
      error({ err = 'NOPERM in scripts this user may not run ' .. command })
    end
  end
end

-- Writes what is staged. The caller has checked the hashes, and has read each index whose `first` entries it removes.
-- `watch` may be nil. It is called before the writes, and may return a function to call after them.
local function write_stages(watch)
  for i = 1, #stages do
    if stages[i].type == 'zset' and not stages[i].first then
      expect('zset', stages[i].key)
    end
  end

  local after = watch and watch()
  for i = 1, #stages do
    local s = stages[i]
    if s.first then
      redis.call('ZREMRANGEBYRANK', s.key, '0', digits(s.first - 1))
    end
    chunked(s.type == 'hash' and 'HDEL' or 'ZREM', s.key, s.del)
    chunked(s.type == 'hash' and 'HSET' or 'ZADD', s.key, s.set)
    for field, number in pairs(s.add) do
      redis.call('HINCRBY', s.key, field, digits(number))
    end
  end

  staged, stages = {}, {}
  if after then
    after()
  end
end

-- HMGET of any number of fields, in their order.
local function hmget(key, fields)
  local values = fields[1] and redis.call('HMGET', key, unpack(fields, 1, math.min(CHUNK, #fields))) or {}
  for from = CHUNK + 1, #fields, CHUNK do
    for i, value in pairs(redis.call('HMGET', key, unpack(fields, from, math.min(from + CHUNK - 1, #fields)))) do
      values[from + i - 1] = value
    end
  end
  return values
end
