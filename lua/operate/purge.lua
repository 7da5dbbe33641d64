#!lua flags=allow-oom
-- purge: deletes waiting jobs of a queue with a place up to a mark, up to a bound. Their ids are free.
--
-- KEYS  the globals, then seven for each lane of the queue (see includes/lanes.lua)
-- ARGV  most jobs, most bytes of records to read, the mark (empty for the current sequence); lanes
-- Returns { how many were deleted, the mark }. Only 0 means that none is left.
--- @include globals
--- @include clock
--- @include stage
--- @include lease
--- @include member
--- @include record
--- @include lanes
--- @include finish

local record_max = tonumber(redis.call('HGET', META, 'record_max') or '0')
local left = math.min(tonumber(ARGV[1]), math.max(1, math.floor(tonumber(ARGV[2]) / math.max(record_max, 1))))
local mark = tonumber(ARGV[3]) or sequence_read()
local lanes = lanes_read(4)
local purged = 0

-- Goes through an index until enough jobs are deleted. Jobs after the mark may be due earlier than those before it.
local function purge(lane, key)
  local rids, from, members = {}, 0, nil
  repeat
    members = redis.call('ZRANGE', key, from, from + left - 1)
    from = from + #members
    for _, member in ipairs(members) do
      local rid = member_parse(member)
      if not rid or tonumber(string.sub(member, 1, 14)) <= mark then
        zrem(key, member)
        purged, left = purged + 1, left - 1
        if rid then
          rids[#rids + 1] = rid
          hdel(JOBS, rid)
          hdel(PAST, rid)
          drop_logs(rid)
        end
      end
    end
  until #members == 0 or left == 0
  for i, text in ipairs(hmget(JOBS, rids)) do
    local record = text and record_parse(rids[i], text)
    if record then
      drop_id(lane.queue, record.id, rids[i])
    end
  end
end

for _, lane in ipairs(lanes) do
  for part = 1, 4 do
    if left > 0 then
      purge(lane, lane[part])
    end
  end
end
flush()
return { purged, mark }
