#!lua
-- enqueue_lane: a faster enqueue.lua for the usual case: new jobs of one lane and priority. The caller has checked the
-- jobs, and assembled their records but for the times.
--
-- KEYS  once, seq, jobs, totals, meta, lanes, the due index; ids if any job has a chosen id
-- ARGV  once token, `queue:kind`, `queue:enqueued`, count of jobs; for each job: its record before its times, its due time
--       (`+<ms>` or `@<ms>`), its record after its times; for each chosen id: `queue/id`, the number of its job from 1
-- Returns the time in ms and the last number of the sequence, with a space between them; the same for a repeat. nil if
--       something is unusual. Then nothing is written, and enqueue.lua answers.
--
-- It needs the same permissions as enqueue.lua, so that a missing one shows at every call.
local ONCE, SEQ, JOBS, TOTALS, META, LANES, INDEX, IDS = unpack(KEYS)
local ARGV, call, try, format = ARGV, redis.call, redis.pcall, string.format
local token, lane, counter, count = ARGV[1] .. ' ', ARGV[2], ARGV[3], tonumber(ARGV[4])

local answered = call('GET', ONCE)
if answered and string.sub(answered, 1, #token) == token then
  return string.sub(answered, #token + 1)
end
--- @include limits
--- @include base36
--- @include order
--- @include permissions

local meta, sequence = call('HMGET', META, 'record_max', 'lookalikes'), tonumber(call('GET', SEQ) or '0')
local record_max, first_id = tonumber(meta[1] or '0') or 0, 5 + 3 * count
-- A generated id may be taken if chosen ones look the same.
if not sequence or sequence < 0 or meta[2] and #ARGV - first_id + 1 < 2 * count then
  return nil
end

local clock = redis.call('TIME')
local now_text = format('%s%03d', clock[1], clock[2] / 1000)
local now = tonumber(now_text)
local accepted = base36(now) .. '\31'
local records, entries, longest, earliest, earliest_text = {}, {}, 0, math.huge, nil
local asked, due_text, times = nil, nil, nil
for n = 1, count do
  local at = 2 + 3 * n
  if ARGV[at + 1] ~= asked then
    asked = ARGV[at + 1]
    local delay = tonumber(asked) or string.sub(asked, 2) - now
    if delay < 0 or delay > DELAY_MAX then
      return nil
    end
    due_text, times = delay == 0 and now_text or format('%.0f', now + delay), accepted .. base36(delay)
    if now + delay < earliest then
      earliest, earliest_text = now + delay, due_text
    end
  end
  local order, record = order_of(sequence + n), ARGV[at] .. times .. ARGV[at + 2]
  if #record > longest then
    longest = #record
  end
  records[2 * n - 1], entries[2 * n - 1] = order, due_text
  records[2 * n], entries[2 * n] = record, order
end

local ids = IDS and { unpack(ARGV, first_id) }
if ids then
  -- enqueue.lua needs it for an id that is taken.
  if not redis.acl_check_cmd('HGET', IDS, '0') then
    return nil
  end
  local fields = {}
  for i = 2, #ids, 2 do
    fields[i / 2], ids[i] = ids[i - 1], entries[2 * ids[i]]
  end
  for _, taken in ipairs(call('HMGET', IDS, unpack(fields))) do
    if taken then
      return nil
    end
  end
end

-- Foreign data and missing permissions must show before the first write (rule 7). That one fails by itself if the totals
-- are foreign data.
local head = try('ZRANGE', INDEX, '0', '0', 'WITHSCORES')
if head.err or type(try('HLEN', JOBS)) ~= 'number' or type(try('SCARD', LANES)) ~= 'number' or forbidden_write(SEQ) then
  return nil
end

local last = string.match(entries[2 * count], '^0*(.*)')
local answer = now_text .. ' ' .. last
call('HINCRBY', TOTALS, counter, ARGV[4])
call('SADD', LANES, lane)
call('SET', SEQ, last)
call('HSET', JOBS, unpack(records))
if ids then
  call('HSET', IDS, unpack(ids))
end
call('ZADD', INDEX, unpack(entries))
if longest > record_max then
  call('HSET', META, 'record_max', longest)
end
call('SET', ONCE, token .. answer, 'EX', ONCE_SECONDS)
if not head[1] or earliest < tonumber(head[2]) then
  try('PUBLISH', string.sub(SEQ, 1, -4) .. 'wake', 'due ' .. lane .. ' ' .. earliest_text)
end
return answer
