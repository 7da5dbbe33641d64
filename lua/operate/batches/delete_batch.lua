#!lua flags=allow-oom
-- delete_batch: forgets a batch that has no open member and no waiting last job.
--
-- KEYS  the globals
-- ARGV  name, how many last jobs to name
-- Returns { 'done' }, { 'notfound' }, or { 'in use', the batch (see includes/batch_seen.lua) }
--- @include globals
--- @include key_lines
--- @include batch_seen

local key_lines = new_key_lines()

local gate = 'b/' .. ARGV[1]
local batch = batch_seen(gate, ARGV[2])
if not batch then
  return { 'notfound' }
elseif batch[4] > 0 or batch[8][1] then
  return { 'in use', batch }
end
key_lines.forget_batch(gate)
return { 'done' }
