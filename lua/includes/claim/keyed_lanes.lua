-- Reads the lanes for jobs with a key in a claim. Only the job that may start next of each key counts: see
-- includes/gates.lua.
--- @include clock
--- @include gates

local function new_keyed_lanes(indexes)
  -- For each member that was read: its `gate`, and the time `at` which it may start.
  local opened = {}
  local keyed_lanes = { opened = opened }

  -- Pairs each lane for keys with the ordinary lane of its kind, which comes earlier in the request. If both have the same
  -- settings, they are claimed as one: the lane for keys `is_merged`, and becomes `with_keys` of the other.
  -- If not, the jobs of the ordinary lane are claimed only to get their keys.
  function keyed_lanes.pair(open_lanes)
    local by_name = {}
    for _, lane in ipairs(open_lanes) do
      local plain = lane.is_keyed and by_name[lane.queue .. ':' .. lane.serves]
      if plain and plain.group == lane.group then
        plain.with_keys = lane
        lane.is_merged = true
      elseif plain then
        plain.only_gets_keys = true
      end
      by_name[lane.name] = lane
    end
  end

  local function read(lane, part, from, to, skip, ask)
    local key_limits = lane.group.key_limits
    -- With a rate, jobs start when they are claimed, so none is prefetched.
    if key_limits and key_limits.interval and from ~= '-inf' then
      return {}
    end
    return gates().open(lane, part, from, to, skip, ask, opened)
  end

  -- The first `count` entries of a lane and of its lane for keys, by the time at which they may start and by their order.
  -- Also returns how many are of the first.
  local function merged(plain, keyed, count)
    local all = {}
    local i = 1
    local k = 1
    while #all < 2 * count and (plain[i] or keyed[k]) do
      local due = tonumber(plain[i + 1] or '')
      local at = keyed[k] and opened[keyed[k]].at
      if not at or (due and (due < at or (due == at and plain[i] < keyed[k]))) then
        all[#all + 1] = plain[i]
        all[#all + 1] = plain[i + 1]
        i = i + 2
      else
        all[#all + 1] = keyed[k]
        all[#all + 1] = keyed[k + 1]
        k = k + 2
      end
    end
    return all, (i - 1) / 2
  end

  -- `read_next` of selection.lua for a lane for keys, or for a pair of lanes.
  function keyed_lanes.read_next(lane, part, from, to, ask, counts)
    local skip = counts[lane] or 0
    if lane.is_keyed then
      local found = read(lane, part, from, to, skip, ask)
      counts[lane] = skip + #found / 2
      return found
    end

    local keyed_skip = counts[lane.with_keys] or 0
    local plain = indexes.read(lane, part, from, to, skip, ask)
    local keyed = read(lane.with_keys, part, from, to, keyed_skip, ask)
    local found, plain_count = merged(plain, keyed, ask)

    counts[lane] = skip + plain_count
    counts[lane.with_keys] = keyed_skip + #found / 2 - plain_count
    return found
  end

  -- When the first job in a part of a lane for keys may start. If a rate holds it back for longer than it can, the clock was
  -- set back.
  function keyed_lanes.head(lane, part)
    local key_limits = lane.group.key_limits
    local at, due = gates().head(lane.name, part)
    if key_limits and key_limits.interval and at and at > math.max(due, NOW_MS + key_limits.interval / 1000 + 2) then
      gates().rates.limits_changed(lane.name, key_limits.interval, key_limits.burst)
      at = gates().head(lane.name, part)
    end
    return at
  end

  return keyed_lanes
end
