#!lua flags=allow-oom
-- mend_gates: gives back places in gates (see includes/gates.lua) whose jobs have no lease any more. Programs of earlier
-- versions end leases and move jobs without that. It also forgets rates and batches that are over.
--
-- KEYS  the globals
-- ARGV  most jobs to look at. With more, it takes some at random
-- Returns how many places it gave back
--- @include globals
--- @include clock
--- @include flush
--- @include lease
--- @include member
--- @include record
--- @include past
--- @include job

local most, mended = tonumber(ARGV[1]), 0
local rids = redis.call('HLEN', KEY.holds) <= most and redis.call('HKEYS', KEY.holds) or redis.call('HRANDFIELD', KEY.holds, most)
for i, lease in ipairs(hmget(KEY.running, rids)) do
  if not lease and gates().mend(rids[i], job_load(rids[i])) then
    mended = mended + 1
  end
end
-- Old programs also end jobs of batches.
for _, rid in ipairs(redis.call('HRANDFIELD', KEY.members, math.min(most, 200))) do
  gates().batches.mend_member(rid)
end
gates().rates.sweep(math.min(most, 200))
return mended
