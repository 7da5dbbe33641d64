-- The lanes of a script: the arguments `count queue kind queue kind ...`, and seven keys after the globals for each:
-- due high, normal, low, suspects; done completed, cancelled, dead.
--
-- `done` is the name of the finished indexes and their counters: the queue alone if the kind has the same name,
-- otherwise both. `twin` is the other lane of the same kind, if it is among them: the one for keys, or the ordinary one.
local function done_name(queue, kind)
  return kind == queue and queue or queue .. ':' .. kind
end

-- Returns the lanes in their order, and by name.
local function lanes_read(arguments)
  local lanes, by_name = {}, {}
  for i = 1, arguments.number() do
    local queue, kind = arguments.texts(2)
    local lane = { queue = queue, kind = kind, name = queue .. ':' .. kind, running = 0, done = done_name(queue, kind) }
    for part = 1, 7 do
      lane[part] = KEYS[GLOBALS + 7 * (i - 1) + part]
    end
    lanes[i], by_name[lane.name] = lane, lane
  end
  for _, lane in ipairs(lanes) do
    if string.sub(lane.kind, -2) == '.-' then
      lane.twin = by_name[string.sub(lane.name, 1, -3)]
      if lane.twin then
        lane.twin.twin = lane
      end
    end
  end
  return lanes, by_name
end
