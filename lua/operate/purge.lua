#!lua flags=allow-oom
-- purge: deletes waiting jobs of a queue with a place up to a mark, up to a bound. Their ids are free.
--
-- No step lets a job start that a later step would delete. The line of an ordering key is deleted from its end, and the last
-- jobs of a batch go with its first member. So each call needs all lanes for keys of the queue. They come last,
-- because a job of another lane may still get a key from its handler.
--
-- KEYS  the globals, then seven for each lane of the queue (see includes/lanes.lua)
-- ARGV  most jobs, most bytes of records to read, the mark (empty for the current sequence); lanes
-- Returns { how many were deleted, the mark }. Only 0 means that none is left.
--- @include globals
--- @include arguments
--- @include flush
--- @include member
--- @include record
--- @include lanes
--- @include finish

local jobs_max = arguments.number()
local bytes_max = arguments.number()
local PART = { h = 1, n = 2, l = 3 }
local record_max = tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0')
local left = math.min(jobs_max, math.max(1, math.floor(bytes_max / math.max(record_max, 1))))
local mark = arguments.number() or sequence_read()
local lanes, by_name = lanes_read(arguments)
local purged, rids, gone = 0, {}, {}

local function remove(key, member)
  local rid = member_parse(member)
  if not rid or not gone[member] and tonumber(string.sub(member, 1, 14)) <= mark then
    zrem(key, member)
    purged, left, gone[member], rids[#rids + 1] = purged + 1, left - 1, true, rid
  end
end

-- Removes the job of an entry of KEY.lines, if it waits in this queue.
local function remove_lined(_, line)
  local member, lane, part = string.match(line, '\31([%d%.]+)\31([^\31]*)\31(%a)\31%d+$')
  local key = by_name[lane] and by_name[lane][PART[part] or 4]
  if key and redis.call('ZSCORE', key, string.sub(member, 17)) then
    remove(key, string.sub(member, 17))
  end
end

-- Goes through a range of an index until enough jobs are deleted. It may begin with jobs after the mark.
local function purge(each, key, from, to)
  local seen = 0
  while left > 0 do
    local entries = from and redis.call('ZRANGE', key, from, to, 'BYLEX', 'REV', 'LIMIT', seen, left)
      or redis.call('ZRANGE', key, seen, seen + left - 1)
    if #entries == 0 then
      return
    end
    for _, entry in ipairs(entries) do
      each(key, entry)
    end
    seen = seen + #entries
  end
end

local has_lines, batches = false, {}
for _, lane in ipairs(lanes) do
  if not has_lines and string.sub(lane.kind, -2) == '.-' then
    has_lines = true
    purge(remove_lined, KEY.lines, '(o' .. lane.queue .. '0', '[o' .. lane.queue .. '/')
  end
  for part = 1, 4 do
    purge(remove, lane[part])
  end
end
-- The list grows: a last job may be a member of another batch.
for _, rid in ipairs(has_lines and rids or {}) do
  local batch = redis.call('HGET', KEY.members, rid)
  if batch and not batches[batch] then
    batches[batch] = true
    for _, line in ipairs(redis.call('ZRANGEBYLEX', KEY.lines, '[b/' .. batch .. '\31', '(b/' .. batch .. ' ')) do
      remove_lined(KEY.lines, line)
    end
  end
end
for i, text in ipairs(hmget(KEY.jobs, rids)) do
  drop_job(rids[i])
  local record = text and record_parse(rids[i], text)
  if record then
    drop_id(record.queue, record.id, rids[i])
  end
end
flush()
return { purged, mark }
