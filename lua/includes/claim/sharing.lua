-- Selects the entries of a claim. Kinds share by their weights, and the lanes of a kind share equally.
-- Each sits out one turn for each slot that it holds, so free slots go to those that hold the fewest.

local min = math.min

-- Groups lanes by their kind and its settings, in the order of the request, and sets `lane.group`. A group has `lanes`,
-- a `weight`, `slots`, and `room`: the number of jobs that it may still get, or nil without a limit.
local function group_by_kind(lanes)
  local groups = {}
  local by_kind = {}
  for _, lane in ipairs(lanes) do
    local name = lane.serves .. ' ' .. lane.settings
    local group = by_kind[name]
    if group then
      group.lanes[#group.lanes + 1] = lane
    else
      group = { lanes = { lane }, weight = lane.turns or 1, slots = lane.kind_slots, room = lane.room, may_prefetch = true }
      by_kind[name] = group
      groups[#groups + 1] = group
    end
    lane.group = group
  end
  return groups
end

-- Shares `want` among `open`: `take(one, ask)` takes up to `ask` from one of them, and returns how many it got. Returns
-- how many were taken in all, and those that may have more; those that were not asked in the last round come first.
local function share_out(open, want, take)
  local got = 0
  while got < want and #open > 0 do
    local turns = 0
    local empty_rounds = math.huge
    for i = 1, #open do
      local weight = open[i].weight or 1
      turns = turns + weight
      empty_rounds = min(empty_rounds, open[i].turns_to_skip / weight)
    end
    -- Rounded down, so that none begins a second turn before all had a first. The rest goes round again.
    local share = math.floor(empty_rounds) + math.max(1, math.floor((want - got) / turns))

    local next_round = {}
    local asked = {}
    for i = 1, #open do
      local one = open[i]
      if got >= want then
        next_round[#next_round + 1] = one
      else
        local own_turns = share * (one.weight or 1)
        local skipped = min(own_turns, one.turns_to_skip)
        one.turns_to_skip = one.turns_to_skip - skipped

        local ask = min(own_turns - skipped, want - got)
        local taken = ask > 0 and take(one, ask) or 0
        got = got + taken
        if taken == ask then
          asked[#asked + 1] = one
        end
      end
    end

    for i = 1, #asked do
      next_round[#next_round + 1] = asked[i]
    end
    open = next_round
  end
  return got, open
end

-- Interleaves lists: one item of each in a turn, or as many as its weight.
local function in_turns(lists)
  if #lists == 1 then
    return lists[1]
  end

  local all = {}
  local turn = 1
  while #lists > 0 do
    local longer = {}
    for _, list in ipairs(lists) do
      local weight = list.weight or 1
      for at = weight * (turn - 1) + 1, weight * turn do
        all[#all + 1] = list[at]
      end
      if list[weight * turn + 1] then
        longer[#longer + 1] = list
      end
    end
    lists = longer
    turn = turn + 1
  end
  return all
end

-- Returns the entries of all lanes in the order in which they should start.
local function in_start_order(groups, entries_by_lane)
  local of_groups = {}
  for _, group in ipairs(groups) do
    local of_lanes = {}
    for i = 1, #group.lanes do
      of_lanes[#of_lanes + 1] = entries_by_lane[group.lanes[i]]
    end

    if #of_lanes > 0 then
      local of_group = in_turns(of_lanes)
      of_group.weight = group.weight
      of_groups[#of_groups + 1] = of_group
    end
  end
  return in_turns(of_groups)
end

-- Returns an empty selection, which its function `take` fills. `keyed_lanes` is nil in a claim without lanes for keys.
--
-- Its `entries` are in the order in which they should start. Each has a `lane`, a `part`, a `member` and a `due` time.
-- `first_of` has for each index how many of its first entries are selected, or false once there is a gap.
local function new_selection(groups, indexes, keyed_lanes)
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

  -- Adds up to `want` entries between two due times from one part of all lanes, shared fairly. Returns their number.
  local function take(part, from, to, want)
    -- Lanes for keys are read from the gates, whatever their indexes have.
    if want <= 0 or (indexes.is_empty[part] and not keyed_lanes) then
      return 0
    end

    local entries_by_lane = {}
    local counts = {}

    local function take_of_lane(lane, ask)
      local found = read_next(lane, part, from, to, ask, counts)
      for i = 1, #found, 2 do
        local member = found[i]
        local own_lane = lane.with_keys and keyed_lanes.opened[member] and lane.with_keys or lane
        local entry = { lane = own_lane, part = part, member = member, due = found[i + 1] }

        local list = entries_by_lane[lane]
        if list then
          list[#list + 1] = entry
        else
          entries_by_lane[lane] = { entry }
        end
      end
      return #found / 2
    end

    local function take_of_group(group, ask)
      local allowed = min(ask, group.room or ask)
      local taken = 0
      if #group.lanes > 1 then
        taken, group.open = share_out(group.open, allowed, take_of_lane)
      elseif allowed > 0 then
        taken = take_of_lane(group.lanes[1], allowed)
      end

      group.room = group.room and group.room - taken
      return taken
    end

    local open_groups = {}
    for _, group in ipairs(groups) do
      group.open = group.lanes
      group.turns_to_skip = group.slots
      for i = 1, #group.lanes do
        local lane = group.lanes[i]
        lane.turns_to_skip = lane.slots
      end

      if group.room ~= 0 and (from == '-inf' or group.may_prefetch) then
        open_groups[#open_groups + 1] = group
      end
    end
    local got = share_out(open_groups, want, take_of_group)

    for lane, count in pairs(counts) do
      local key = lane[part]
      if count > 0 then
        first_of[key] = from == '-inf' and first_of[key] == nil and not lane.is_keyed and count
      end
    end

    if got > 0 then
      local ordered = in_start_order(open_groups, entries_by_lane)
      local before = #entries
      for i = 1, got do
        entries[before + i] = ordered[i]
      end
    end
    return got
  end

  return { take = take, entries = entries, first_of = first_of }
end
