-- Selects the entries of a claim. Each lane gives up to its quota, and the lanes that have more fill the rest in equal parts.

local min = math.min

-- Groups lanes by their kind and its settings, and sets `lane.group`. A group has its `first_lane`, and `room`: the number of
-- jobs that it may still get, or nil without a limit.
local function group_by_kind(lanes)
  local groups = {}
  local by_kind = {}
  for _, lane in ipairs(lanes) do
    local name = lane.serves .. ' ' .. lane.settings
    if not by_kind[name] then
      by_kind[name] = { first_lane = lane, room = lane.room, may_prefetch = true }
      groups[#groups + 1] = by_kind[name]
    end
    lane.group = by_kind[name]
  end
  return groups
end

-- Takes up to `want` from `lanes`, and returns how many it took. `take_of_lane(lane, ask)` does the same for one lane.
local function take_by_quotas(lanes, want, take_of_lane)
  local left = want
  local equal_part = nil
  while left > 0 and #lanes > 0 do
    local with_more = {}
    for _, lane in ipairs(lanes) do
      local ask = min(equal_part or lane.quota, left)
      local got = ask > 0 and take_of_lane(lane, ask) or 0
      left = left - got
      with_more[#with_more + 1] = got == ask and lane or nil
    end

    lanes = with_more
    equal_part = math.max(math.floor(left / #lanes), 1)
  end
  return want - left
end

-- Returns an empty selection, which its function `take` fills. `keyed_lanes` is nil in a claim without lanes for keys.
--
-- Each of its `entries` has a `lane`, a `part`, a `member` and a `due` time. `first_of` has for each index how many of its first
-- entries are selected, or false once there is a gap.
local function new_selection(lanes, indexes, keyed_lanes)
  local entries = {}
  local first_of = {}

  -- Returns up to `ask` further entries of a lane. `counts` has how many each lane has given in this range, and is updated.
  local function read_next(lane, part, from, to, ask, counts)
    if lane.is_keyed or lane.with_keys then
      return keyed_lanes.read_next(lane, part, from, to, ask, counts)
    end

    local skip = counts[lane] or 0
    local found = indexes.read(lane, part, from, to, skip, ask)
    counts[lane] = skip + #found / 2
    return found
  end

  local function append_entries(list, lane, part, found)
    for i = 1, #found, 2 do
      local member = found[i]
      local own_lane = lane.with_keys and keyed_lanes.opened[member] and lane.with_keys or lane
      list[#list + 1] = { lane = own_lane, part = part, member = member, due = found[i + 1] }
    end
  end

  -- Adds up to `want` entries between two due times from one part of all lanes. Returns their number.
  local function take(part, from, to, want)
    -- Lanes for keys are read from the gates, whatever their indexes have.
    if want <= 0 or (indexes.is_empty[part] and not keyed_lanes) then
      return 0
    end

    local sources, taken_by_lane, counts = {}, {}, {}
    for _, lane in ipairs(lanes) do
      if not lane.is_merged and (from == '-inf' or lane.group.may_prefetch) then
        sources[#sources + 1] = lane
        taken_by_lane[lane] = {}
      end
    end

    local got = take_by_quotas(sources, want, function(lane, ask)
      local group = lane.group
      local allowed = min(ask, group.room or ask)
      local found = allowed > 0 and read_next(lane, part, from, to, allowed, counts) or {}

      append_entries(taken_by_lane[lane], lane, part, found)
      group.room = group.room and group.room - #found / 2
      return #found / 2
    end)

    -- Each lane's first entry comes before the others, because a claim may end at its limit of bytes.
    for _, lane in ipairs(sources) do
      entries[#entries + 1] = taken_by_lane[lane][1]
    end
    for _, lane in ipairs(sources) do
      local taken = taken_by_lane[lane]
      for i = 2, #taken do
        entries[#entries + 1] = taken[i]
      end
    end

    for lane, count in pairs(counts) do
      local key = lane[part]
      if count > 0 then
        first_of[key] = from == '-inf' and first_of[key] == nil and not lane.is_keyed and count
      end
    end
    return got
  end

  return { take = take, entries = entries, first_of = first_of }
end
