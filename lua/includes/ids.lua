-- Ids that callers chose. lua/README.md has the format of their entries in the index `ids`.
--
-- A job has its id while it waits or runs, and until `forget` after its end, whether or not its record is kept. This is
-- decided whenever a new job wants the id, so nothing has to be removed in time.
--- @include clock
--- @include stage
--- @include past
--- @include record
--- @include holders
--- @include repeats

local ID_COST = 200
-- Remembered ids by the time at which they are forgotten. When there are too many, those that clients have generated go
-- first (runner/crates/client/src/prepare.rs).
local MEMORIES = { { key = KEY.made, bytes = 'made_bytes' }, { key = KEY.memory, bytes = 'id_bytes' } }
local ENDED = { c = 'completed', x = 'cancelled', d = 'dead' }

local function memory_of(field)
  -- The generated id of a job that has moved between shards is in the index like a chosen one.
  local is_made = string.find(field, '^[^/]*/spool%-')
    or string.find(field, '^[^/]*/%d+%-%w%w%w%w%w$') and redis.call('HEXISTS', KEY.meta, 'shards') == 1
  return MEMORIES[is_made and 1 or 2]
end

-- Stages a remembered id for a job whose record is removed.
local function remember(field, state, due, forget, summary)
  local memory = memory_of(field)
  hset(KEY.ids, field, '~' .. state .. ' ' .. due .. ' ' .. forget .. (summary ~= '' and ' ' .. summary or ''))
  -- An older job of this id may still be listed there.
  if not redis.call('ZSCORE', memory.key, field) then
    hincr(KEY.meta, memory.bytes, 2 * #field + ID_COST)
  end
  zadd(memory.key, forget, field)
end

-- Stages the removal of a remembered id. A newer job may have the id by now.
local function forget_id(memory, field)
  zrem(memory.key, field)
  hincr(KEY.meta, memory.bytes, -(2 * #field + ID_COST))
  local value = redis.call('HGET', KEY.ids, field)
  if value and string.sub(value, 1, 1) == '~' then
    hdel(KEY.ids, field)
  end
end

-- Stages what becomes of an explicit id when the record goes: it is remembered until `forget`, or freed. `marks` are those of
-- a past that is not stored.
local function drop_id(queue, id, rid, state, due, forget, marks)
  if id == '' then
    return 0
  end
  local field = queue .. '/' .. id
  if entry_record(redis.call('HGET', KEY.ids, field)) ~= rid then
    return 0
  end
  if state and tonumber(forget) > NOW_MS then
    marks = marks or marks_of(redis.call('HGET', KEY.past, rid))
    remember(field, state, due, forget, repeats.summary_of(redis.call('HGET', KEY.jobs, rid), state, marks))
    return 1
  end
  hdel(KEY.ids, field)
  return 0
end

-- By how many bytes the remembered ids exceed the limit.
local function memory_over(bytes_max)
  local bytes = redis.call('HMGET', KEY.meta, MEMORIES[1].bytes, MEMORIES[2].bytes)
  return (tonumber(bytes[1]) or 0) + (tonumber(bytes[2]) or 0) - bytes_max
end

-- Stages the removal of the oldest remembered ids over the limit in bytes.
local function trim_memory(bytes_max, added)
  local over = memory_over(bytes_max)
  for _, memory in ipairs(MEMORIES) do
    if over <= 0 then
      return
    end
    for _, field in ipairs(redis.call('ZRANGE', memory.key, 0, 2 * added + 9)) do
      if over <= 0 then
        return
      end
      over = over - (2 * #field + ID_COST)
      forget_id(memory, field)
    end
  end
end

-- The past of a finished job; nil for another one.
local function ended(rid)
  local text = redis.call('HGET', KEY.past, rid)
  local past = text and past_parse(text)
  return past and ENDED[past.state] and past or nil
end

-- The job that has an id, by the id's entry in the index; nil when it is free. `state` is that of a finished job, nil
-- for one that waits or runs. `rid` is nil once the record is gone.
local function owner_of(value)
  local state, due, forget = entry_remembered(value)
  if state then
    return tonumber(forget) > NOW_MS and { state = ENDED[state], due = due, forget = forget } or nil
  elseif redis.call('HEXISTS', KEY.jobs, value) == 0 then
    return nil
  end
  local past, job = ended(value), stored(value)
  if job and frees_id(job) then
    return nil
  elseif not past then
    return { rid = value }
  end
  return tonumber(past.forget) > NOW_MS and { rid = value, state = ENDED[past.state], due = past.due, forget = past.forget } or nil
end
