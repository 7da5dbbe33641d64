#!lua flags=allow-oom
-- complete: writes completions of jobs without a history.
--
-- It does the same as settle.lua for the usual case, as fast as possible, because nearly every job goes through it.
-- Nothing is parsed here, and the caller has assembled what it can. Retention is left to trim.lua.
-- A class is the jobs of a call with the same lane and retention policy.
--
-- KEYS  running, recalls, past, totals, holders, sizes, logs, journals (or logs again, for a user who may not use them);
--       then for each class the indexes of completed jobs of its lane and of that lane's twin (see includes/lanes.lua)
-- ARGV  session, count of all jobs, and their record ids; then for each class: queue, the first four arguments of a policy
--       that keeps something (see includes/finish.lua), count of its jobs, and for each job: its lease as the claim
--       returned it; its past up to the bytes, the bytes without logs and journals, its past from after `forget`; its due
--       time and its explicit id, or two empty ones
-- Returns a string with one letter for each job, in that order: D done; ? not done, because it needs settle.lua. Then, each
--       after a +, the numbers from 1 of the classes that need trim.lua, at most one for each lane. nil when this user or
--       foreign data prevents it: settle.lua says why. Also nil if a job is in the call twice.
--
-- A job is done here if its lease is exactly what the claim wrote (rule 2), its member in the lease is its record id,
-- so that it has no past, its logs and journals fit into the limit, and no job is recalled. The caller passes no job that
-- may have a place in a gate, so no class adds to the twin of another.
--- @include clock
local INDEXES, PER_CLASS, PER_JOB = 8, 6, 6
local RUNNING, RECALLS, PAST, TOTALS, HOLDERS, SIZES = unpack(KEYS, 1, 6)
local KEY = { logs = KEYS[7], journals = KEYS[8] ~= KEYS[7] and KEYS[8] or nil }
--- @include attached
-- Trimming takes much longer than one job. So a finished index may exceed its limits by a 64th, in whole jobs and MiB.
local PART, MIB = 64, 1048576
-- Where the name of its counter in `sizes` begins in the key of a finished index.
local COUNTER_AT = #PAST - #'past' + #'done:' + 1

local function is_hash(key)
  return type(redis.pcall('HLEN', key)) == 'number'
end

local function may_run(command)
  return redis.acl_check_cmd(command, PAST, '0', '0')
end

if not (is_hash(PAST) and is_hash(TOTALS) and is_hash(HOLDERS)) then
  return nil
end
if not (may_run('HSET') and may_run('HDEL') and may_run('HINCRBY') and may_run('ZADD')) then
  return nil
end

-- Several classes may share an index.
local counts = {}
-- Growing an empty table is slow, so lists start with room for the first job.
local size_fields = { nil, nil }
for i = 1, #KEYS - INDEXES, 2 do
  local index = KEYS[INDEXES + i]
  counts[index] = redis.pcall('ZCARD', index)
  if type(counts[index]) ~= 'number' then
    return nil
  end
  size_fields[i] = string.sub(index, COUNTER_AT) .. ':age'
  size_fields[i + 1] = string.sub(KEYS[INDEXES + i + 1], COUNTER_AT)
end
-- For each class: the age that trimming has noted, or m for several ages; and the bytes of the twin.
local sizes = redis.pcall('HMGET', SIZES, unpack(size_fields))
if sizes.err then
  return nil
end

local session = ARGV[1]
local rids = { unpack(ARGV, 3, 2 + ARGV[2]) }
local recalls = redis.call('HLEN', RECALLS) > 0
local leases = recalls and {} or redis.call('HMGET', RUNNING, unpack(rids))
local attached = attached_bytes(rids)

-- Decide which jobs are done. `entries` and `pasts` have two items for each, and `classes` only those with such jobs.
local answers = { nil }
local classes = { nil }
local done = { nil }
local entries = { nil, nil }
local pasts = { nil, nil }
local seen = {}
local job_count = 0
local done_count = 0
local last_age, last_memory_age, expire, forget, times
local at = #rids + 3
for number = 1, #size_fields / 2 do
  local queue, age, count_max, bytes_max, memory_age, jobs = unpack(ARGV, at, at + PER_CLASS - 1)
  local first = at + PER_CLASS
  at = first + PER_JOB * jobs
  bytes_max = tonumber(bytes_max)

  -- Formatting a time is slow, and most classes have the same ages.
  if age ~= last_age or memory_age ~= last_memory_age then
    last_age = age
    last_memory_age = memory_age
    expire = age == '' and '9000000000000000' or digits(NOW_MS + age)
    forget = digits(NOW_MS + memory_age)
    times = ' ' .. expire .. ' ' .. forget .. ' '
  end

  local done_before = done_count
  local bytes = 0
  for i = first, at - 1, PER_JOB do
    job_count = job_count + 1
    local rid = rids[job_count]
    -- `attached` has counted a repeated job twice.
    if seen[rid] then
      return nil
    end
    seen[rid] = true

    local size = attached[rid] and digits(ARGV[i + 2] + attached[rid]) or ARGV[i + 2]
    local fits = not attached[rid] or tonumber(size) <= (bytes_max or math.huge)
    if leases[job_count] == ARGV[i] and fits then
      local entry = rid .. ':' .. size .. ':' .. expire
      local due = ARGV[i + 4]
      if due ~= '' then
        entry = entry .. ':' .. due .. ':' .. forget .. ':' .. ARGV[i + 5]
      end
      done_count = done_count + 1
      done[done_count] = rid
      bytes = bytes + size
      entries[2 * done_count - 1] = NOW_TEXT
      entries[2 * done_count] = entry
      pasts[2 * done_count - 1] = rid
      pasts[2 * done_count] = ARGV[i + 1] .. size .. times .. ARGV[i + 3]
      answers[job_count] = 'D'
    else
      answers[job_count] = '?'
    end
  end

  local added = done_count - done_before
  if added > 0 then
    classes[#classes + 1] = {
      number = number, index = KEYS[INDEXES + 2 * number - 1], queue = queue, added = added, bytes = bytes,
      age = age, count_max = tonumber(count_max), bytes_max = bytes_max,
    }
  end
end
if done_count == 0 then
  return table.concat(answers)
end

-- Move all jobs before counting any, so that a damaged counter loses no job.
redis.call('HDEL', RUNNING, unpack(done))
redis.call('HSET', PAST, unpack(pasts))
local written = 0
for n = 1, #classes do
  local class = classes[n]
  redis.call('ZADD', class.index, unpack(entries, written + 1, written + 2 * class.added))
  written = written + 2 * class.added
  counts[class.index] = counts[class.index] + class.added
end

if redis.call('HINCRBY', HOLDERS, session, digits(-done_count)) <= 0 then
  redis.call('HDEL', HOLDERS, session)
end

local function needs_trimming(class, bytes)
  local noted_age = sizes[2 * class.number - 1]
  if noted_age ~= 'm' and noted_age ~= (class.age == '' and '-1' or class.age) then
    return true
  end

  local count = counts[class.index]
  local twin_bytes = tonumber(sizes[2 * class.number]) or 0
  if twin_bytes > 0 then
    count = count + (tonumber(redis.pcall('ZCARD', KEYS[INDEXES + 2 * class.number])) or 0)
  end
  if class.count_max and count - class.count_max > class.count_max / PART then
    return true
  end

  local bytes_over = class.bytes_max and bytes + twin_bytes - class.bytes_max or 0
  return bytes_over > 0 and bytes_over > math.floor(class.bytes_max / MIB / PART) * MIB
end

local trims = {}
for n = 1, #classes do
  local class = classes[n]
  local added = digits(class.added)
  redis.call('HINCRBY', TOTALS, class.queue .. ':running', '-' .. added)
  redis.call('HINCRBY', TOTALS, class.queue .. ':completed', added)
  local counter = string.sub(class.index, COUNTER_AT)
  local kept_bytes = redis.call('HINCRBY', SIZES, counter, digits(class.bytes))
  -- For each index, the last policy of a call counts, as in settle.lua.
  trims[class.index] = needs_trimming(class, kept_bytes) and class.number or nil
end

for _, number in pairs(trims) do
  answers[#answers + 1] = '+' .. digits(number)
end
return table.concat(answers)
