#!lua flags=allow-oom
-- trim: removes the oldest completed jobs over the limits of their kinds, up to 1,000 of each. It runs when complete.lua
-- asks for it.
--
-- KEYS  the globals, then for each class its lane's index of completed jobs
-- ARGV  for each class: queue, kind, five arguments of its policy (see includes/finish.lua)
--- @include globals
--- @include clock
--- @include stage
--- @include lanes
--- @include finish
local PER_CLASS = 7
for class = 1, #ARGV / PER_CLASS do
  local at = PER_CLASS * (class - 1) + 1
  local queue, kind = ARGV[at], ARGV[at + 1]
  local lane = { queue = queue, kind = kind, done = done_name(queue, kind), [DONE.c] = KEYS[GLOBALS + class] }
  finish_batch(lane, 'c', policy_read(at + 2)).added = CHUNK
end
retain()
