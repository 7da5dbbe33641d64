-- A claim's access to the due indexes: reads and removes entries, and counts the damaged ones.
--- @include clock
--- @include memoized
--- @include stage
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

-- Returns the set of parts in which none of `lanes` has an entry. Most jobs have normal priority, so counting each other
-- index saves several reads of it. One EXISTS would be cheaper, but a Redis user made for 0.5 can lack that permission.
local function empty_parts(lanes)
  local is_empty = {}
  for _, part in ipairs({ HIGH, LOW, SUSPECTS }) do
    is_empty[part] = is_part_empty(lanes, part)
  end
  return is_empty
end

local function new_due_indexes(lanes)
  local indexes = { damaged = 0, is_empty = empty_parts(lanes) }
  local count_text = memoized(digits)
  local unreadable = {}
  -- The members that leave each index.
  local leaving = {}

  -- Returns the entries between two due times, as alternating members and due times. An index with foreign data has none,
  -- and is counted once.
  function indexes.read(lane, part, from, to, skip, count)
    if indexes.is_empty[part] then
      return {}
    end

    local key = lane[part]
    local found = redis.pcall('ZRANGEBYSCORE', key, from, to, 'WITHSCORES', 'LIMIT', count_text(skip), count_text(count))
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

  -- Notes an entry for `stage_removals`.
  function indexes.remove(key, member)
    local list = leaving[key]
    if list then
      list[#list + 1] = member
    else
      leaving[key] = { member }
    end
  end

  -- Moves a damaged entry out of its index, to KEY.orphans or KEY.malformed.
  function indexes.set_aside(where, lane, part, member, due)
    indexes.damaged = indexes.damaged + 1
    indexes.remove(lane[part], member)
    keep_damaged(where, lane.name, due, member)
  end

  -- `first_of` is that of the selection (selection.lua). The first entries of an index are removed by rank, which is cheaper.
  function indexes.stage_removals(first_of)
    for key, list in pairs(leaving) do
      if first_of[key] == #list then
        stage(key, 'zset').first = #list
      else
        stage(key, 'zset').del = list
      end
    end
  end

  -- Call this after `flush`. Only the newest damaged entries are kept.
  function indexes.trim_damaged()
    local SET_ASIDE_MAX = 10000

    if indexes.damaged > 0 then
      redis.call('ZREMRANGEBYRANK', KEY.orphans, 0, -SET_ASIDE_MAX - 1)
      redis.call('ZREMRANGEBYRANK', KEY.malformed, 0, -SET_ASIDE_MAX - 1)
    end
  end

  return indexes
end
