-- A claim's access to the due indexes: reads entries, and counts the damaged ones.
--- @include clock
--- @include damaged

-- The parts of a lane: its three priorities, and its suspects.
local HIGH, LOW, SUSPECTS = 1, 3, 4

-- An index with foreign data doesn't count as empty, so that a read finds the damage.
local function is_part_empty(lanes, part)
  for i = 1, #lanes do
    if redis.pcall('ZCARD', lanes[i][part]) ~= 0 then
      return false
    end
  end
  return true
end

local function new_due_indexes(lanes)
  -- Most jobs have normal priority, so counting each other index saves several reads of it.
  local is_empty = { is_part_empty(lanes, HIGH), false, is_part_empty(lanes, LOW), is_part_empty(lanes, SUSPECTS) }
  local indexes = { damaged = 0, is_empty = is_empty }
  local unreadable = {}

  -- Returns the entries between two due times, as alternating members and due times. An index with foreign data has none,
  -- and is counted once.
  function indexes.read(lane, part, from, to, skip, count)
    if is_empty[part] then
      return {}
    end

    local key = lane[part]
    local found = redis.pcall('ZRANGEBYSCORE', key, from, to, 'WITHSCORES', 'LIMIT', skip == 0 and '0' or digits(skip), digits(count))
    if not found.err then
      return found
    elseif not string.find(found.err, 'WRONGTYPE', 1, true) then
      error(found)
    elseif not unreadable[key] then
      unreadable[key] = true
      indexes.damaged = indexes.damaged + 1
    end
    return {}
  end

  -- Stages the copy of a damaged entry in KEY.orphans or KEY.malformed.
  function indexes.set_aside(where, lane, member, due)
    indexes.damaged = indexes.damaged + 1
    keep_damaged(where, lane.name, due, member)
  end

  -- Call this after the writes. Only the newest damaged entries are kept.
  function indexes.trim_damaged()
    local SET_ASIDE_MAX = 10000

    if indexes.damaged > 0 then
      redis.call('ZREMRANGEBYRANK', KEY.orphans, 0, -SET_ASIDE_MAX - 1)
      redis.call('ZREMRANGEBYRANK', KEY.malformed, 0, -SET_ASIDE_MAX - 1)
    end
  end

  return indexes
end
