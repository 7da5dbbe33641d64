#!lua flags=allow-oom
-- free_ids: frees the ids of finished jobs whose records are gone.
--
-- KEYS  the globals
-- ARGV  queue and id of each
-- Returns for each 1 when it was remembered, else 0
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include record
--- @include ids

local reply, seen = {}, {}
while arguments.remain() do
  local queue, id = arguments.texts(2)
  local field = queue .. '/' .. id
  local value = not seen[field] and redis.call('HGET', KEY.ids, field)
  seen[field] = true
  local _, _, forget = entry_remembered(value or '')
  reply[#reply + 1] = forget and tonumber(forget) > NOW_MS and 1 or 0
  for _, memory in ipairs(forget and MEMORIES or {}) do
    if redis.call('ZSCORE', memory.key, field) then
      forget_id(memory, field)
    end
  end
end
flush()
return reply
