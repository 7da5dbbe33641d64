-- The part that the scripts of journals share. Their last two keys are the journals and their index, so that Redis refuses
-- a user who may not use them.
--
-- lua/README.md has the formats of a journal and of a job's list of journals.
--
-- The second line of a list has the time in ms at which its job was enqueued. An enqueue that replaces the job has no
-- access to journals, but changes that time. Such journals can't be read, and go with the next one or with the record.
--- @include clock
--- @include record
KEY.journals, KEY.journal_ages = KEYS[#KEYS - 1], KEYS[#KEYS]

local function journal_put(rid, attempt, written, journal)
  local job = record_parse(rid, redis.call('HGET', KEY.jobs, rid) or '')
  local enqueued, name = digits(job and job.enqueued or 0), rid .. ':' .. attempt
  local list, of_job = string.match(redis.call('HGET', KEY.journals, rid) or '', '^([^\n]*)\n?(.*)$')
  redis.call('ZADD', KEY.journal_ages, 'GT', written, rid)
  local attempts = { attempt }
  for other in string.gmatch(list, '%d+') do
    if of_job ~= enqueued then
      redis.call('HDEL', KEY.journals, rid .. ':' .. other)
      redis.call('ZREM', KEY.journal_ages, rid .. ':' .. other)
    elseif other ~= attempt then
      attempts[#attempts + 1] = other
    end
  end
  redis.call('ZADD', KEY.journal_ages, written, name)
  redis.call('HSET', KEY.journals, name, written .. '\n' .. journal, rid, table.concat(attempts, ' ') .. '\n' .. enqueued)
end
