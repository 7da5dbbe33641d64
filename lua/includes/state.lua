-- State of handlers. A bucket is a hash of its own: see lua/README.md.
--
-- Versions are numbers of the sequence, so an entry that was deleted and made again never has an old one.
--- @include clock
--- @include stage

-- Version and value of an entry; nothing when there is none or it is damaged.
local function entry_parse(text)
  local version, at = string.match(text or '', '^(%d+) ()')
  if version then
    return version, string.sub(text, at)
  end
end

local function holding_read(bucket)
  local entries, bytes = string.match(redis.call('HGET', KEY.holdings, bucket) or '', '^(%d+) (%d+)$')
  return tonumber(entries or '0'), tonumber(bytes or '0')
end

-- The staged changes of one bucket.
local function bucket_open(name, key)
  local entries, bytes = holding_read(name)
  return { name = name, key = key, before = entries, bytes_before = bytes, entries = entries, bytes = bytes }
end

-- Updates the size for a new value in place of an entry's old text. Both are nil or false for none.
local function bucket_count(bucket, key, old, value)
  local _, before = entry_parse(old)
  if old then
    bucket.entries, bucket.bytes = bucket.entries - 1, bucket.bytes - #key - #(before or '')
  end
  if value then
    bucket.entries, bucket.bytes = bucket.entries + 1, bucket.bytes + #key + #value
  end
end

-- Stages a value whose size was counted. Returns the text of its entry.
local function bucket_write(bucket, key, old, version, value)
  if value then
    local text = version .. ' ' .. value
    hset(bucket.key, key, text)
    return text
  elseif old then
    hdel(bucket.key, key)
  end
end

local function bucket_put(bucket, key, old, version, value)
  bucket_count(bucket, key, old, value)
  return bucket_write(bucket, key, old, version, value)
end

-- Stages the size of a bucket after its changes.
local function bucket_close(bucket)
  if bucket.entries > 0 then
    hset(KEY.holdings, bucket.name, digits(bucket.entries) .. ' ' .. digits(math.max(bucket.bytes, 0)))
    if bucket.before == 0 then
      zadd(KEY.buckets, '0', bucket.name)
    end
  elseif bucket.before > 0 then
    hdel(KEY.holdings, bucket.name)
    zrem(KEY.buckets, bucket.name)
  end
end
