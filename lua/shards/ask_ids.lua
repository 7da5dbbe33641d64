#!lua flags=allow-oom
-- ask_ids: whether new jobs in another shard may have these ids. If so, the ids no longer lead to jobs of this shard.
--
-- KEYS  the globals without those of gates, reserved
-- ARGV  for each: `queue/id`; the record id in it or '' (see includes/name.lua); letters: t if the new job takes the id
--       from a finished one, r if the id is to be reserved for shard 0, f if the new job can come here to follow earlier
--       ones of its id; after them ` shard number` if the job is an entry of an outbox that is addressed to this shard
-- Returns for each: `free`; `reserved`; `moving number` if its job has this entry of the outbox; or `state due_ms` of the
--       job that has it
--- @include globals
--- @include clock
--- @include reserved

local RESERVED = KEYS[#KEYS]
local reply, known, has_reserved = {}, {}, redis.call('ZCARD', RESERVED) > 0
if has_reserved then
  end_reservations(RESERVED, #ARGV)
end

local function give_away(n)
  local field = ARGV[3 * n - 2]
  local reserved = has_reserved and tonumber(redis.call('ZSCORE', RESERVED, field))
  reply[n] = not reserved and 'free' or reserved > ON_ITS_WAY and 'moving ' .. digits(reserved - ON_ITS_WAY) or 'reserved'
  if string.find(ARGV[3 * n], 'r', 1, true) then
    redis.call('ZADD', RESERVED, 'GT', digits(NOW_MS + RESERVED_MS), field)
  end
end

for n = 1, #ARGV / 3 do
  if ARGV[3 * n - 1] ~= '' or redis.call('HEXISTS', IDS, ARGV[3 * n - 2]) == 1 then
    known[#known + 1] = n
  else
    give_away(n)
  end
end
-- Most ids are new, and the rest of the script takes time even if nothing of it is called.
if not known[1] then
  return reply
end

--- @include stage
--- @include lease
--- @include member
--- @include ids
--- @include name
--- @include job

-- The state and due time of the job that keeps the id from the new one.
local function in_the_way(field, rid, how)
  local value = redis.call('HGET', IDS, field)
  local job = rid ~= '' and job_load(rid)
  local queue, id = string.match(field, '^([^/]*)/(.*)$')
  -- An id with the number of a record would still lead to that, so it stays in this shard.
  if not (job and job.queue == queue and is_called(job, id)) then
    local is_followed = value and string.find(how, 'f', 1, true) and follows(stored(value))
    local owner = is_followed and { rid = value } or value and owner_of(value)
    if not owner or owner.state then
      return owner and not string.find(how, 't', 1, true) and owner.state .. ' ' .. owner.due
    end
    job = job_load(owner.rid)
  end
  return job and job_state(job) .. ' ' .. digits(job.due)
end

-- Whether arrive.lua has taken this entry before. It won't create the job again, so nothing takes the id.
local function has_arrived(how)
  local from, number = string.match(how, ' (%d+) (%d+)$')
  return from and tonumber(number) <= tonumber(redis.call('HGET', META, 'arrived:' .. from) or '0')
end

for _, n in ipairs(known) do
  local field = ARGV[3 * n - 2]
  reply[n] = in_the_way(field, ARGV[3 * n - 1], ARGV[3 * n])
  if not reply[n] then
    if not has_arrived(ARGV[3 * n]) then
      redis.call('HDEL', IDS, field)
    end
    give_away(n)
  end
end
return reply
