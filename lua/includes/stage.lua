-- Staged writes. A script first reads and decides, and stages what it will write. `flush` checks the type of every key
-- that it will touch, and then writes. So foreign data under one of our names, or an error before that, leaves
-- everything as it was (rule 7).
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

-- HMGET of any number of fields, in their order.
local function hmget(key, fields)
  local values = {}
  for from = 1, #fields, CHUNK do
    local part = redis.call('HMGET', key, unpack(fields, from, math.min(from + CHUNK - 1, #fields)))
    for i = 1, #part do
      values[from + i - 1] = part[i]
    end
  end
  return values
end
