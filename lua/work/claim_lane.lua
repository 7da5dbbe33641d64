#!lua flags=allow-oom
-- claim_lane: a faster claim.lua for the usual case: one lane without limits, keys and suspects.
--
-- KEYS  jobs, running, paused, totals, sessions, holders, meta, past, sizes, recalls, then the due indexes of the lane:
--       high, normal, low, suspects
-- ARGV  session, first token, due_max, ahead_max, look_ahead_ms, bytes_max, the highest beat that the session knows, 1 to
--       tell all runners what is left (else 0), queue, kind, attempts for jobs without a setting, the lowest priority
--       (1 to 3)
-- Returns what claim.lua does; nil if something is unusual. Then nothing is written, and claim.lua claims.
--
-- Numbers go to Redis as text: as a number, an argument costs about as much as the call.
local JOBS, RUNNING, PAUSED, TOTALS, SESSIONS, HOLDERS, META, PAST, SIZES, RECALLS = unpack(KEYS)
local KEY = { past = PAST }
--- @include clock
--- @include leased
local INDEXES = 10
local session, first_token, due_max, ahead_max, look_ahead_ms, bytes_max, known_beat, signals, queue, kind, max = unpack(ARGV)
local lowest = tonumber(ARGV[12])

local beat, said = string.match(redis.call('HGET', SESSIONS, session) or '', '^(%d+)( .*)$')
if (tonumber(beat) or 0) < tonumber(known_beat) or redis.pcall('SISMEMBER', PAUSED, queue) ~= 0
  or redis.pcall('ZCARD', KEYS[INDEXES + 4]) ~= 0 then
  return nil
end
-- The indexes in which jobs wait: mostly only that of normal priority.
local parts = {}
for part = 1, 3 do
  local waiting = redis.pcall('ZCARD', KEYS[INDEXES + part])
  if type(waiting) ~= 'number' then
    return nil
  elseif waiting > 0 then
    parts[#parts + 1] = part
  end
end

-- Who could not claim a job must not seem to find none.
if #parts == 0 and not redis.acl_check_cmd('ZRANGEBYSCORE', JOBS, '0', '0') then
  return nil
end

-- The entries to claim, in the order in which they should start. Each one is one place in all three lists.
local members, dues, from_part, claimed = {}, {}, {}, 0
-- How many of them are from each index.
local taken = { 0, 0, 0 }
local function choose(from, to, most)
  for _, part in ipairs(parts) do
    if most > 0 and part <= lowest then
      local found = redis.pcall('ZRANGEBYSCORE', KEYS[INDEXES + part], from, to, 'WITHSCORES', 'LIMIT', '0', digits(most))
      if found.err then
        return false
      end
      for i = 1, #found, 2 do
        claimed = claimed + 1
        members[claimed], dues[claimed], from_part[claimed] = found[i], found[i + 1], part
      end
      most, taken[part] = most - #found / 2, taken[part] + #found / 2
    end
  end
  return true
end

local lane = { queue = queue, kind = kind, max = max }
if not choose('-inf', NOW_TEXT, tonumber(due_max)) then
  return nil
end
local due_jobs = claimed
if ahead_max ~= '0' and not choose('(' .. NOW_TEXT, digits(NOW_MS + look_ahead_ms), tonumber(ahead_max)) then
  return nil
end
local rids = {}
for n = 1, claimed do
  local member = members[n]
  rids[n] = #member == 14 and member or member_parse(member)
  -- A positive number begins with a digit from 1 on.
  if not rids[n] or dues[n] ~= dues[n - 1] and string.byte(dues[n]) <= 48 then
    return nil
  end
end
if claimed > 1 and claimed * tonumber(redis.call('HGET', META, 'record_max') or '0') > tonumber(bytes_max) then
  return nil
end

local reply = { NOW_US, '', '0', beat or '0' }
if claimed > 0 then
  local leases, records, token = {}, redis.call('HMGET', JOBS, unpack(rids)), first_token - 1
  for n = 1, claimed do
    local rid, record = rids[n], records[n]
    local lease = lease_text(session, token + n, lane, from_part[n], rid, members[n], dues[n], record)
    if not lease or string.find(record, '"hourhand.follows"', 1, true) then
      return nil
    end
    leases[2 * n - 1], reply[3 * n + 2] = rid, rid
    reply[3 * n + 3] = record
    leases[2 * n], reply[3 * n + 4] = lease, lease
  end
  -- Who could not write the completion of a job gets none.
  for _, command in ipairs({ 'HSET', 'HDEL', 'HINCRBY', 'ZADD', 'ZREM', 'ZREMRANGEBYRANK' }) do
    if not redis.acl_check_cmd(command, JOBS, '0', '0') then
      return nil
    end
  end
  for _, key in ipairs({ RUNNING, HOLDERS, TOTALS, PAST, SIZES, RECALLS }) do
    if type(redis.pcall('HLEN', key)) ~= 'number' then
      return nil
    end
  end
  -- They are the first entries of their indexes, unless jobs were prefetched while due ones may be left.
  local are_first = claimed == due_jobs or due_jobs < tonumber(due_max)
  for _, part in ipairs(parts) do
    if taken[part] > 0 and are_first then
      redis.call('ZREMRANGEBYRANK', KEYS[INDEXES + part], '0', digits(taken[part] - 1))
    elseif taken[part] > 0 then
      local leaving = {}
      for n = 1, claimed do
        leaving[#leaving + 1] = from_part[n] == part and members[n] or nil
      end
      redis.call('ZREM', KEYS[INDEXES + part], unpack(leaving))
    end
  end
  redis.call('HSET', RUNNING, unpack(leases))
  local number = digits(claimed)
  redis.call('HINCRBY', HOLDERS, session, number)
  redis.call('HINCRBY', TOTALS, queue .. ':running', number)
  if said then
    reply[4] = digits(beat + 1)
    redis.call('HSET', SESSIONS, session, reply[4] .. said)
  end
end

local first, has_other_priorities = nil, false
for _, part in ipairs(parts) do
  local head = redis.call('ZRANGEBYSCORE', KEYS[INDEXES + part], '-inf', '+inf', 'WITHSCORES', 'LIMIT', '0', '1')[2]
  local due = head and math.max(tonumber(head), 0)
  first = due and math.min(due, first or due) or first
  has_other_priorities = has_other_priorities or head and part ~= 2
end
local first_text = first and digits(first) or '-'
reply[2] = has_other_priorities and '+' .. first_text or first_text
-- Where jobs are still due, the others look anyway.
if claimed > 0 and signals == '1' and (not first or first > NOW_MS) then
  redis.pcall('PUBLISH', string.sub(JOBS, 1, -5) .. 'wake', 'heads ' .. queue .. ':' .. kind .. ' ' .. first_text)
end
return reply
