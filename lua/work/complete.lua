#!lua flags=allow-oom
-- complete: writes completions of jobs without a history.
--
-- It does the same as settle.lua for the usual case, as fast as possible, because nearly every job goes through it.
-- Nothing is parsed here, and the caller has assembled what it can. Retention is left to trim.lua.
--
-- KEYS  running, recalls, past, totals, holders, sizes, logs, journals (or logs again, for a user who may not use them);
--       then for each class the indexes of completed jobs of its lane and of that lane's twin (see includes/lanes.lua)
-- ARGV  for each class: queue, kind, session, five arguments of a policy that
--       keeps something (see includes/finish.lua), count of its jobs, and for each job: record id; its lease as the claim
--       returned it; its past up to the bytes, the bytes without logs and journals, its past from after `forget`; its due
--       time and its explicit id, or two empty ones
-- Returns a string with one letter for each job, in that order: D done; ? not done, because it needs settle.lua. A + at its
--       end says that trim.lua has something to do. nil when this user or foreign data prevents it: settle.lua says why.
--
-- A job is done here if its lease is exactly what the claim wrote (rule 2), its member in the lease is its record id,
-- so that it has no past, its logs and journals fit into the limit, and no job is recalled. The caller passes no job that
-- may have a place in a gate.
--- @include clock
local INDEXES, PER_CLASS, PER_JOB = 8, 9, 7
local RUNNING, RECALLS, PAST, TOTALS, HOLDERS, SIZES = unpack(KEYS, 1, 6)
local KEY = { logs = KEYS[7], journals = KEYS[8] ~= KEYS[7] and KEYS[8] or nil }
--- @include attached
-- Trimming takes much longer than one job. So a finished index may exceed its limits by a 64th, in whole jobs and MiB.
local PART, MIB = 64, 1048576

for _, key in ipairs({ PAST, TOTALS, HOLDERS, SIZES }) do
  if type(redis.pcall('HLEN', key)) ~= 'number' then
    return nil
  end
end
for _, command in ipairs({ 'HSET', 'HDEL', 'HINCRBY', 'ZADD' }) do
  if not redis.acl_check_cmd(command, PAST, '0', '0') then
    return nil
  end
end
-- Several classes may share an index.
local counts = {}
for i = INDEXES + 1, #KEYS, 2 do
  counts[KEYS[i]] = redis.pcall('ZCARD', KEYS[i])
  if type(counts[KEYS[i]]) ~= 'number' then
    return nil
  end
end

local recalls, answers, taken, trims = redis.call('HLEN', RECALLS) > 0, {}, {}, {}
local at = 1
for index = INDEXES + 1, #KEYS, 2 do
  local queue, kind, session, age, count, bytes_max, memory_age, _, jobs = unpack(ARGV, at, at + PER_CLASS - 1)
  local first, rids = at + PER_CLASS, {}
  at = first + PER_JOB * jobs
  for i = first, at - 1, PER_JOB do
    rids[#rids + 1] = ARGV[i]
  end
  local leases = recalls and {} or redis.call('HMGET', RUNNING, unpack(rids))
  local attached = attached_bytes(rids)
  local expire, forget = age == '' and '9000000000000000' or digits(NOW_MS + age), digits(NOW_MS + memory_age)
  local times = ' ' .. expire .. ' ' .. forget .. ' '
  local done, entries, pasts, bytes = {}, {}, {}, 0
  for n, rid in ipairs(rids) do
    local i = first + PER_JOB * (n - 1)
    local fits = not attached[rid] or ARGV[i + 3] + attached[rid] <= (tonumber(bytes_max) or math.huge)
    if leases[n] == ARGV[i + 1] and not taken[rid] and fits then
      local size, due = attached[rid] and digits(ARGV[i + 3] + attached[rid]) or ARGV[i + 3], ARGV[i + 5]
      local entry = rid .. ':' .. size .. ':' .. expire
      if due ~= '' then
        entry = entry .. ':' .. due .. ':' .. forget .. ':' .. ARGV[i + 6]
      end
      local k = #done + 1
      done[k], taken[rid], bytes = rid, true, bytes + size
      entries[2 * k - 1], entries[2 * k] = NOW_TEXT, entry
      pasts[2 * k - 1], pasts[2 * k] = rid, ARGV[i + 2] .. size .. times .. ARGV[i + 4]
      answers[#answers + 1] = 'D'
    else
      answers[#answers + 1] = '?'
    end
  end
  if #done > 0 then
    redis.call('HDEL', RUNNING, unpack(done))
    redis.call('HSET', PAST, unpack(pasts))
    redis.call('ZADD', KEYS[index], unpack(entries))
    local number, counter = digits(#done), (kind == queue and queue or queue .. ':' .. kind) .. ':c'
    redis.call('HINCRBY', TOTALS, queue .. ':running', '-' .. number)
    redis.call('HINCRBY', TOTALS, queue .. ':completed', number)
    if redis.call('HINCRBY', HOLDERS, session, '-' .. number) <= 0 then
      redis.call('HDEL', HOLDERS, session)
    end
    local kept_bytes = redis.call('HINCRBY', SIZES, counter, digits(bytes))
    counts[KEYS[index]] = counts[KEYS[index]] + #done
    -- Trimming notes how long jobs are kept, or m for several ages.
    local noted, twin_bytes = unpack(redis.call('HMGET', SIZES, counter .. ':age', string.match(KEYS[index + 1], '}:done:(.*)$')))
    twin_bytes = tonumber(twin_bytes) or 0
    local kept = counts[KEYS[index]] + (twin_bytes > 0 and tonumber(redis.pcall('ZCARD', KEYS[index + 1])) or 0)
    local over, bytes_over = tonumber(count) and kept - count, tonumber(bytes_max) and kept_bytes + twin_bytes - bytes_max
    -- For each index, the last policy of a call counts, as in settle.lua.
    trims[KEYS[index]] = over and over > math.floor(count / PART)
      or bytes_over and bytes_over > math.floor(bytes_max / MIB / PART) * MIB
      or noted ~= 'm' and noted ~= (age == '' and '-1' or age) or nil
  end
end
return table.concat(answers) .. (next(trims) and '+' or '')
