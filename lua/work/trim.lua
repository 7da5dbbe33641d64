#!lua flags=allow-oom
-- trim: removes the oldest completed jobs over the limits of their kinds, up to 1,000 of each. It runs for the classes
-- that complete.lua returns.
--
-- KEYS  the globals, then for each class the indexes of completed jobs of its lane and of that lane's twin
-- ARGV  for each class: queue, kind, five arguments of its policy (see includes/finish.lua)
--- @include globals
--- @include arguments
--- @include lanes
--- @include finish

local function lane_of(queue, kind, index)
  return { queue = queue, kind = kind, done = done_name(queue, kind), [DONE.c] = index }
end

local class = 0
while arguments.remain() do
  class = class + 1
  local queue, kind = arguments.texts(2)
  local lane = lane_of(queue, kind, KEYS[GLOBALS + 2 * class - 1])
  lane.twin = lane_of(queue, string.match(kind, '^(.+)%.%-$') or kind .. KEYED, KEYS[GLOBALS + 2 * class])
  finish_batch(lane, 'c', policy_read(arguments)).added = CHUNK
end
retain()
