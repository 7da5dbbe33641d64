#!lua
-- enqueue_plain: a faster enqueue.lua for the usual case: new jobs without a key or a batch. The caller has checked the
-- jobs, grouped them by due index, and assembled their records but for the times.
--
-- KEYS  once, seq, jobs, totals, meta, lanes; the due indexes; ids if any job has a chosen id
-- ARGV  1 once token
--       2 one byte for each job: its number in the order of the enqueue, from 1
--       3 one byte for each index: its count of jobs
--       4 count of queues
--       for each job: its record before its times, its due time (`+<ms>` or `@<ms>`), its record after its times
--       for each index: `queue:kind`
--       for each queue: `queue:enqueued`, its count of jobs
--       for each chosen id: `queue/id`, the position of its job in these arguments, from 1
-- Returns the time in ms and the last number of the sequence, with a space between them; the same for a repeat. nil if
--       something is unusual. Then nothing is written, and enqueue.lua answers.
--
-- It needs the same permissions as enqueue.lua, so that a missing one shows at every call.
local KEYS, ARGV, call, try, format, byte = KEYS, ARGV, redis.call, redis.pcall, string.format, string.byte
local GLOBALS = 6
local ONCE, SEQ, JOBS, TOTALS, META, LANES = KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6]
local token = ARGV[1] .. ' '

local answered = call('GET', ONCE)
if answered and string.sub(answered, 1, #token) == token then
  return string.sub(answered, #token + 1)
end
--- @include limits
--- @include base36
--- @include order
--- @include permissions

local numbers = ARGV[2]
local jobs_per_index = ARGV[3]
local job_count = #numbers
local index_count = #jobs_per_index
local first_lane = 5 + 3 * job_count
local first_queue = first_lane + index_count
local first_id = first_queue + 2 * ARGV[4]
local IDS = KEYS[GLOBALS + index_count + 1]

local meta = call('HMGET', META, 'record_max', 'lookalikes', 'layout')
local record_max = tonumber(meta[1] or '0') or 0
local layout, sequence = string.match(call('GET', SEQ) or LAYOUT .. ':0', '^(%d+):(%d+)$')
sequence = tonumber(sequence)
local chosen_id_count = (#ARGV - first_id + 1) / 2
-- A generated id may be taken if chosen ones look the same.
local may_collide = meta[2] and chosen_id_count < job_count
if layout ~= LAYOUT or (meta[3] or LAYOUT) ~= LAYOUT or may_collide then
  return nil
end

-- Integers of 32 bits have a faster format.
local is_small = sequence + job_count < 2147483648

local clock = redis.call('TIME')
local now_text = format('%s%03d', clock[1], clock[2] / 1000)
-- `tonumber` would parse the text twice.
local now = now_text + 0
local accepted = base36(now) .. '\31'

-- The arguments of HSET and of all ZADDs, two for each job. They start with room for one job, because growing is expensive.
local records = { '', '' }
local entries = { '', '' }
local wake_ups = {}
local longest = 0
-- Consecutive jobs usually ask for the same due time, which is then formatted once.
local asked = '+0'
local delay = 0
local due_text = now_text
local times = accepted
local jobs_read = 0
for index = 1, index_count do
  local size = byte(jobs_per_index, index)
  local shortest_delay, earliest
  for n = jobs_read + 1, jobs_read + size do
    local at = 2 + 3 * n
    if ARGV[at + 1] ~= asked then
      asked = ARGV[at + 1]
      delay = tonumber(asked) or string.sub(asked, 2) - now
      if delay < 0 or delay > DELAY_MAX then
        return nil
      end
      due_text = format('%.0f', now + delay)
      times = accepted .. base36(delay)
    end
    if not earliest or delay < shortest_delay then
      shortest_delay = delay
      earliest = due_text
    end

    local number = sequence + byte(numbers, n)
    local order = is_small and format('%014d', number) or order_of(number)
    local record = ARGV[at] .. times .. ARGV[at + 2]
    if #record > longest then
      longest = #record
    end
    records[2 * n - 1], entries[2 * n - 1] = order, due_text
    records[2 * n], entries[2 * n] = record, order
  end
  jobs_read = jobs_read + size

  -- Redis compares the due times, because a score in a reply is expensive.
  local ahead = try('ZRANGE', KEYS[GLOBALS + index], '-inf', earliest, 'BYSCORE', 'LIMIT', '0', '1')
  if ahead.err then
    return nil
  elseif not ahead[1] then
    wake_ups[#wake_ups + 1] = 'due ' .. ARGV[first_lane + index - 1] .. ' ' .. earliest
  end
end

local ids = IDS and { unpack(ARGV, first_id) }
if ids then
  -- enqueue.lua needs it for an id that is taken.
  if not redis.acl_check_cmd('HGET', IDS, '0') then
    return nil
  end
  local fields = {}
  for i = 2, #ids, 2 do
    local position = ids[i]
    fields[i / 2] = ids[i - 1]
    ids[i] = entries[2 * position] -- The job's record id replaces its position.
  end
  for _, taken in ipairs(call('HMGET', IDS, unpack(fields))) do
    if taken then
      return nil
    end
  end
end

-- Foreign data and missing permissions must show before the first write (rule 7). That one fails by itself if the totals
-- are foreign data. The indexes were read above.
if type(try('HLEN', JOBS)) ~= 'number' or type(try('SCARD', LANES)) ~= 'number' or forbidden_write(SEQ) then
  return nil
end

local last = format(is_small and '%d' or '%.0f', sequence + job_count)
local answer = now_text .. ' ' .. last
for at = first_queue, first_id - 1, 2 do
  call('HINCRBY', TOTALS, ARGV[at], ARGV[at + 1])
end
call('SADD', LANES, unpack(ARGV, first_lane, first_queue - 1))
call('SET', SEQ, LAYOUT .. ':' .. last)
call('HSET', JOBS, unpack(records))
if ids then
  call('HSET', IDS, unpack(ids))
end

local last_entry = 0
for index = 1, index_count do
  local first_entry = last_entry + 1
  last_entry = last_entry + 2 * byte(jobs_per_index, index)
  call('ZADD', KEYS[GLOBALS + index], unpack(entries, first_entry, last_entry))
end

if not meta[3] then
  call('HSET', META, 'layout', LAYOUT)
end
if longest > record_max then
  call('HSET', META, 'record_max', longest)
end
call('SET', ONCE, token .. answer, 'EX', ONCE_SECONDS)
for i = 1, #wake_ups do
  try('PUBLISH', string.sub(SEQ, 1, -4) .. 'wake', wake_ups[i])
end
return answer
