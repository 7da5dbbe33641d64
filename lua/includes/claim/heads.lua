-- What a claim leaves: the head of each lane, which is the time at which its first job may start. Runners sleep until then.
--- @include clock
--- @include claim/indexes

-- Returns the head of an open lane in ms, and that of its suspects; nil for none. Also whether it has jobs of
-- high or low priority.
local function read_head(lane, indexes, keyed_lanes)
  local first = nil
  local suspect = nil
  local has_other_priorities = false
  for part = 1, SUSPECTS do
    local head = nil
    if lane.is_keyed then
      head = keyed_lanes.head(lane, part)
    elseif not indexes.is_empty[part] then
      head = indexes.read(lane, part, '-inf', '+inf', 0, 1)[2]
    end

    local due = head and math.max(tonumber(head), 0)
    if part == SUSPECTS then
      suspect = due
    elseif due and (not first or due < first) then
      first = due
    end
    has_other_priorities = has_other_priorities or due and (part == HIGH or part == LOW)
  end
  return first, suspect, has_other_priorities
end

-- Returns the heads of all lanes as text, for the reply, and sets each lane's `first_due` and `first_suspect`.
-- `keyed_lanes` and `limits` are only used for lanes that have such.
local function read_heads(lanes, indexes, keyed_lanes, limits)
  local heads = {}
  for i, lane in ipairs(lanes) do
    -- The lane of a paused queue is in no group.
    if not lane.group then
      heads[i] = '-'
    else
      local first, suspect, has_other_priorities = read_head(lane, indexes, keyed_lanes)
      if lane.limits and (first or suspect) then
        local from = limits.held_back(lane)
        first = first and math.max(first, from)
        suspect = suspect and math.max(suspect, from)
      end
      lane.first_due, lane.first_suspect = first, suspect
      heads[i] = (has_other_priorities and '+' or '') .. (first and digits(first) or '-') .. (suspect and '/' .. digits(suspect) or '')
    end
  end
  return table.concat(heads, ' ')
end

-- Publishes the heads of the lanes whose last due jobs this claim has taken, which saves other runners a claim. Lanes with
-- limits or suspects need that claim anyway, and so do those next to a lane for keys.
local function publish_drained(lanes)
  local has_keyed_lane = {}
  for _, lane in ipairs(lanes) do
    if lane.is_keyed then
      has_keyed_lane[string.sub(lane.name, 1, -3)] = true
    end
  end

  local drained = {}
  for _, lane in ipairs(lanes) do
    local due_ms = lane.first_due
    local is_plain = not lane.is_keyed and not lane.limits and not has_keyed_lane[lane.name]
    if lane.claimed > 0 and is_plain and not lane.first_suspect and (not due_ms or due_ms > NOW_MS) then
      drained[#drained + 1] = lane.name .. ' ' .. (due_ms and digits(due_ms) or '-')
    end
  end

  if #drained > 0 then
    redis.pcall('PUBLISH', KEY.wake, 'heads ' .. table.concat(drained, ' '))
  end
end
