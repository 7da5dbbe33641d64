-- Selects the entries of a claim. Kinds share by their weights, and the lanes of a kind share equally.
-- Each sits out one turn for each slot that it holds, so free slots go to those that hold the fewest.
--- @include clock

-- Groups lanes by their kind and its settings, in the order of the request, and sets `lane.group`. A group has `lanes`,
-- a `weight`, `slots`, and `room`: the number of jobs that it may still get, or nil without a limit.
local function group_by_kind(lanes)
  local groups = {}
  local by_kind = {}
  for _, lane in ipairs(lanes) do
    local name = lane.serves .. ' ' .. lane.settings
    local group = by_kind[name]
    if not group then
      group = { lanes = {}, weight = lane.turns or 1, slots = lane.kind_slots, room = lane.room, may_prefetch = true }
      by_kind[name] = group
      groups[#groups + 1] = group
    end

    group.lanes[#group.lanes + 1] = lane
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
      empty_rounds = math.min(empty_rounds, math.floor(open[i].turns_to_skip / weight))
    end
    -- Rounded down, so that none begins a second turn before all had a first. The rest goes round again.
    local share = empty_rounds + math.max(1, math.floor((want - got) / turns))

    local next_round = {}
    local asked = {}
    for i = 1, #open do
      local one = open[i]
      if got >= want then
        next_round[#next_round + 1] = one
      else
        local own_turns = share * (one.weight or 1)
        local skipped = math.min(own_turns, one.turns_to_skip)
        one.turns_to_skip = one.turns_to_skip - skipped

        local ask = math.min(own_turns - skipped, want - got)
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
  local all = {}
  local turn = 1
  while #lists > 0 do
    local longer = {}
    for _, list in ipairs(lists) do
      local weight = list.weight or 1
      for at = weight * (turn - 1) + 1, weight * turn do
        all[#all + 1] = list[at]
      end
      if list[weight * turn] then
        longer[#longer + 1] = list
      end
    end
    lists = longer
    turn = turn + 1
  end
  return all
end

-- Returns an empty selection, which its function `take` fills. `keyed_lanes` is only used for lanes with keys.
--
-- The entries are in the order in which they should start. Each is one place in the lists `lanes`, `parts`, `members` and
-- `dues`. `first_of` has for each index how many of its first entries are selected, or false once there is a gap.
local function new_selection(groups, indexes, keyed_lanes)
  local lanes = {}
  local parts = {}
  local members = {}
  local dues = {}
  local first_of = {}

  -- Adds entries of one part of a lane, as alternating members and due times.
  local function add(lane, part, found)
    local n = #members
    for i = 1, #found, 2 do
      n = n + 1
      lanes[n] = lane.with_keys and keyed_lanes.opened[found[i]] and lane.with_keys or lane
      parts[n] = part
      members[n] = found[i]
      dues[n] = found[i + 1]
    end
  end

  -- Adds the entries of several lanes, interleaved.
  local function add_in_turns(part, found_by_lane)
    local turns = {}
    for i, group in ipairs(groups) do
      local of_group = {}
      for _, lane in ipairs(group.lanes) do
        local found = found_by_lane[lane] or {}
        local list = {}
        for at = 1, #found, 2 do
          list[#list + 1] = { lane, found[at], found[at + 1] }
        end
        of_group[#of_group + 1] = list
      end
      turns[i] = in_turns(of_group)
      turns[i].weight = group.weight
    end

    for _, entry in ipairs(in_turns(turns)) do
      add(entry[1], part, { entry[2], entry[3] })
    end
  end

  -- Returns up to `ask` further entries of a lane. `counts` has how many each lane has given in this range, and is updated.
  local function read_next(lane, part, from, to, ask, counts)
    if lane.is_keyed or lane.with_keys then
      return keyed_lanes.read_next(lane, part, from, to, ask, counts)
    end

    local skip = counts[lane] or 0
    local found = indexes.read(lane[part], from, to, digits(skip), digits(ask))
    counts[lane] = skip + #found / 2
    return found
  end

  -- Adds up to `want` entries between two due times from one part of all lanes, shared fairly. Returns their number.
  local function take(part, from, to, want)
    if want <= 0 then
      return 0
    end

    local found_by_lane = {}
    local counts = {}
    local lanes_with_entries = {}

    local function take_of_lane(lane, ask)
      local found = read_next(lane, part, from, to, ask, counts)
      local list = found_by_lane[lane]
      if not list then
        found_by_lane[lane] = found
        lanes_with_entries[#lanes_with_entries + 1] = #found > 0 and lane or nil
      else
        local at = #list
        for i = 1, #found do
          list[at + i] = found[i]
        end
      end
      return #found / 2
    end

    local function take_of_group(group, ask)
      local taken, still_open = share_out(group.open, math.min(ask, group.room or ask), take_of_lane)
      group.open = still_open
      group.room = group.room and group.room - taken
      return taken
    end

    local open_groups = {}
    for _, group in ipairs(groups) do
      group.open = group.lanes
      group.turns_to_skip = group.slots
      for _, lane in ipairs(group.lanes) do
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

    if #lanes_with_entries == 1 then
      local lane = lanes_with_entries[1]
      add(lane, part, found_by_lane[lane])
    elseif got > 0 then
      add_in_turns(part, found_by_lane)
    end
    return got
  end

  return { take = take, lanes = lanes, parts = parts, members = members, dues = dues, first_of = first_of }
end
