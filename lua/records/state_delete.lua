#!lua flags=allow-oom
-- state_delete: deletes one entry of a bucket, or some.
--
-- KEYS  the globals, then the bucket's entries
-- ARGV  the bucket, then the key; or '' and the most entries to delete
-- Returns { how many it deleted, how many are left }
--- @include globals
--- @include flush
--- @include state

local key = KEYS[GLOBALS + 1]
expect('hash', key)
expect('hash', KEY.holdings)
local bucket, deleted = bucket_open(ARGV[1], key), 0
local function delete(field, text)
  if text then
    bucket_put(bucket, field, text)
    deleted = deleted + 1
  end
end

if ARGV[2] ~= '' then
  delete(ARGV[2], redis.call('HGET', key, ARGV[2]))
else
  -- HSCAN returns a small hash as a whole, whatever the count.
  local cursor, seen = '0', {}
  repeat
    local step = redis.call('HSCAN', key, cursor, 'COUNT', ARGV[3])
    cursor = step[1]
    for i = 1, #step[2], 2 do
      if deleted < tonumber(ARGV[3]) and not seen[step[2][i]] then
        seen[step[2][i]] = true
        delete(step[2][i], step[2][i + 1])
      end
    end
  until cursor == '0' or deleted >= tonumber(ARGV[3])
end
local left = redis.call('HLEN', key) - deleted
bucket_close(bucket)
flush()
return { deleted, left }
