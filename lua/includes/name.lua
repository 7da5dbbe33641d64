-- The name of a job: its id, as long as that leads to it. Once a newer job has the id, it is `<id>~<record>`.
--- @include record
local ID_BYTES_MAX = 200

local function number_of(rid)
  return (string.gsub(rid, '^0+', ''))
end

-- The id of a parsed record as text, even if it was generated.
local function id_of(job)
  return job.suffix and number_of(job.rid) .. '-' .. job.suffix or job.id
end

-- A name that always leads to this job. The id is cut if both together would be too long. As in a lease, the number begins
-- with that of the shard, which is the start of the keys' hash tag.
local function lasting_name(job, shard)
  local id, tail = id_of(job), '~' .. number_of((shard or string.match(IDS, '{(%d+)')) .. job.rid)
  local cut = math.min(#id, ID_BYTES_MAX - #tail)
  while string.find(string.sub(id, cut + 1, cut + 1), '[\128-\191]') do
    cut = cut - 1
  end
  return string.sub(id, 1, cut) .. tail
end

-- Whether a name with a job's record belongs to this job. Version 0.3 printed every name as in shard 0.
local function is_called(job, name)
  return name == lasting_name(job) or name == lasting_name(job, '0') or (job.suffix and name == id_of(job)) or false
end

-- The lasting name of a job whose id a newer job has, or had; '' for one that has its id.
local lookalikes = nil
local function other_name(job)
  local field = job.queue .. '/' .. id_of(job)
  if job.suffix then
    -- No index entry leads to a generated id, unless a newer job has it by choice.
    if lookalikes == nil then
      lookalikes = redis.call('HEXISTS', META, 'lookalikes') == 1
    end
    return lookalikes and redis.call('HEXISTS', IDS, field) == 1 and lasting_name(job) or ''
  end
  return entry_record(redis.call('HGET', IDS, field)) ~= job.rid and lasting_name(job) or ''
end
