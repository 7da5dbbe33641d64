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
--- @include arguments
--- @include clock
--- @include reserved

local RESERVED = KEYS[#KEYS]
local reply, known, has_reserved = {}, {}, redis.call('ZCARD', RESERVED) > 0
if has_reserved then
  end_reservations(RESERVED, #ARGV)
end

local function give_away(question)
  local reserved = has_reserved and tonumber(redis.call('ZSCORE', RESERVED, question.field))
  reply[question.number] = not reserved and 'free' or reserved > ON_ITS_WAY and 'moving ' .. digits(reserved - ON_ITS_WAY) or 'reserved'
  if string.find(question.how, 'r', 1, true) then
    redis.call('ZADD', RESERVED, 'GT', digits(NOW_MS + RESERVED_MS), question.field)
  end
end

for number = 1, #ARGV / 3 do
  local field, rid, how = arguments.texts(3)
  local question = { number = number, field = field, rid = rid, how = how }
  if rid ~= '' or redis.call('HEXISTS', KEY.ids, field) == 1 then
    known[#known + 1] = question
  else
    give_away(question)
  end
end
-- Most ids are new, and the rest of the script takes time even if nothing of it is called.
if not known[1] then
  return reply
end

--- @include ids
--- @include name
--- @include job

-- The state and due time of the job that keeps the id from the new one.
local function in_the_way(field, rid, how)
  local value = redis.call('HGET', KEY.ids, field)
  local job = rid ~= '' and job_load(rid)
  local queue, id = string.match(field, '^([^/]*)/(.*)$')
  -- An id with the number of a record would still lead to that, so it stays in this shard.
  if not (job and job.queue == queue and is_called(job, id)) then
    local is_followed = string.find(how, 'f', 1, true) and follows(last_holder(value))
    local owner = is_followed and { rid = entry_record(value) } or value and owner_of(value)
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
  return from and tonumber(number) <= tonumber(redis.call('HGET', KEY.meta, 'arrived:' .. from) or '0')
end

for _, question in ipairs(known) do
  reply[question.number] = in_the_way(question.field, question.rid, question.how)
  if not reply[question.number] then
    if not has_arrived(question.how) then
      redis.call('HDEL', KEY.ids, question.field)
    end
    give_away(question)
  end
end
return reply
