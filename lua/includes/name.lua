-- The name of a job: its id, as long as that leads to it. Once a newer job has the id, it is `<id>~<record>`.
--- @include record

local function number_of(rid)
  return (string.gsub(rid, '^0+', ''))
end

-- The id of a parsed record as text, even if it was generated.
local function id_of(job)
  return job.suffix and number_of(job.rid) .. '-' .. job.suffix or job.id
end

-- A name that always leads to this job. The id is cut if both together would be too long. As in a lease, the number begins
-- with that of the shard, which is the start of the keys' hash tag.
local function lasting_name(job)
  local ID_BYTES_MAX = 200

  local id, tail = id_of(job), '~' .. number_of(string.match(KEY.ids, '{(%d+)') .. job.rid)
  local cut = math.min(#id, ID_BYTES_MAX - #tail)
  while string.find(string.sub(id, cut + 1, cut + 1), '[\128-\191]') do
    cut = cut - 1
  end
  return string.sub(id, 1, cut) .. tail
end

-- Whether a name with a job's record belongs to this job.
local function is_called(job, name)
  return name == lasting_name(job) or (job.suffix and name == id_of(job)) or false
end

-- The record id of the job with a name in a queue; nil for none. `named_rid` is the record id in the name, or ''.
local function rid_named(queue, name, named_rid)
  local value = redis.call('HGET', KEY.ids, queue .. '/' .. name)
  if value or named_rid == '' then
    return entry_record(value) or nil
  end
  local job = record_parse(named_rid, redis.call('HGET', KEY.jobs, named_rid) or '')
  return job and job.queue == queue and is_called(job, name) and named_rid or nil
end

-- The lasting name of a job whose id a newer job has, or had; '' for one that has its id.
local lookalikes = nil
local function other_name(job)
  local field = job.queue .. '/' .. id_of(job)
  if job.suffix then
    -- No index entry leads to a generated id, unless a newer job has it by choice.
    if lookalikes == nil then
      lookalikes = redis.call('HEXISTS', KEY.meta, 'lookalikes') == 1
    end
    return lookalikes and redis.call('HEXISTS', KEY.ids, field) == 1 and lasting_name(job) or ''
  end
  return entry_record(redis.call('HGET', KEY.ids, field)) ~= job.rid and lasting_name(job) or ''
end
