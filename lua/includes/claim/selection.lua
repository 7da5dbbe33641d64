-- Selects the entries of a claim. Each lane gives up to its quota, and the lanes that have more fill the rest in equal parts.

local min = math.min

-- Groups lanes by their kind and its settings, and sets `lane.group`. A group has its `first_lane`, and `room`: the number of
-- jobs that it may still get, or nil without a limit. `lane.serves` becomes the kind without the suffix of a lane for keys.
local function group_by_kind(lanes)
  local groups = {}
  local by_kind = {}
  for _, lane in ipairs(lanes) do
    lane.serves = lane.is_keyed and string.sub(lane.kind, 1, -3) or lane.kind
    local name = lane.serves .. ' ' .. lane.settings
    if not by_kind[name] then
      by_kind[name] = { first_lane = lane, room = lane.room, may_prefetch = true }
      groups[#groups + 1] = by_kind[name]
    end
    lane.group = by_kind[name]
  end
  return groups
end

-- Takes up to `want` from `lanes`, and returns how many it took. `take_of_lane(lane, ask)` does the same for one lane, or
-- returns nil if that lane takes no part.
local function take_by_quotas(lanes, want, take_of_lane)
  local left = want
  local equal_part = nil
  while left > 0 and #lanes > 0 do
    local with_more = {}
    for i = 1, #lanes do
      local lane = lanes[i]
      local ask = min(equal_part or lane.quota, left)
      local got = take_of_lane(lane, ask)
      left = left - (got or 0)
      with_more[#with_more + 1] = got == ask and lane or nil
    end

    lanes = with_more
    equal_part = math.max(math.floor(left / #lanes), 1)
  end
  return want - left
end

-- Appends `more` to `list`, which may be nil.
local function joined(list, more)
  for i = 1, list and #more or 0 do
    list[#list + 1] = more[i]
  end
  return list or more
end

-- Returns a function that selects entries, and the list of slices that it fills. `keyed_lanes` is nil in a claim without lanes
-- for keys.
--
-- A slice has a `lane`, a `part`, and `found`: pairs of a member and its due time, of which those from `from` to `to` belong to
-- the slice. It `is_head` if no entry before it stays in its index.
local function new_selection(lanes, indexes, keyed_lanes)
  local slices = {}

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

  -- Adds up to `want` entries between two due times from one part of all lanes. Returns their number.
  local function select_entries(part, from, to, want)
    -- Lanes for keys are read from the gates, whatever their indexes have.
    if want <= 0 or (indexes.is_empty[part] and not keyed_lanes) then
      return 0
    end

    local is_due = from == '-inf'
    local taken, counts = {}, {}
    local total = take_by_quotas(lanes, want, function(lane, ask)
      local group = lane.group
      if lane.is_merged or not (is_due or group.may_prefetch) then
        return nil
      end

      local allowed = min(ask, group.room or ask)
      local found = allowed > 0 and read_next(lane, part, from, to, allowed, counts) or {}
      taken[lane] = joined(taken[lane], found)
      group.room = group.room and group.room - #found / 2
      return #found / 2
    end)

    local function add_slices(first, last)
      for i = 1, #lanes do
        local lane = lanes[i]
        local found = taken[lane]
        if found and #found >= 2 * first then
          local is_head = is_due and not lane.is_keyed and not lane.with_keys
          slices[#slices + 1] = { lane = lane, part = part, found = found, from = first, to = last or #found / 2, is_head = is_head }
        end
      end
    end

    -- Each lane's first entry comes before the others, because a claim may end at its limit of bytes.
    add_slices(1, 1)
    add_slices(2, nil)
    return total
  end

  return select_entries, slices
end
