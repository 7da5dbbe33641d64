#!lua flags=no-writes,allow-oom
-- locate: finds jobs by queue and name.
--
-- KEYS  the globals
-- ARGV  bytes_max, then queue, name, and the record id in the name or '' (see includes/name.lua) for each
-- Returns for each: record id or '', kind or ''. It stops once it has read bytes_max of records, so it may answer
--       for fewer jobs.
--- @include globals
--- @include record
--- @include name

local reply, bytes, bytes_max = {}, 0, tonumber(ARGV[1])

local function header(rid)
  local text = redis.call('HGET', JOBS, rid)
  if not text then
    return nil
  end
  bytes = bytes + #text
  return record_parse(rid, text)
end

for i = 2, #ARGV, 3 do
  local queue, name, rid = ARGV[i], ARGV[i + 1], ARGV[i + 2]
  local value, found = redis.call('HGET', IDS, queue .. '/' .. name), nil
  if value then
    found = entry_record(value) and header(entry_record(value))
  elseif rid ~= '' then
    found = header(rid)
    found = found and found.queue == queue and is_called(found, name) and found
  end
  local n = #reply
  reply[n + 1], reply[n + 2] = found and found.rid or '', found and found.kind or ''
  if bytes > bytes_max then
    break
  end
end
return reply
