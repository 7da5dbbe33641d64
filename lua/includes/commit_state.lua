-- The changes of state that come with a completion.
--- @include clock
--- @include stage
--- @include state
--- @include exact_sums

-- Takes the reads and the changes of a bucket from the arguments.
local function state_uses_read(arguments)
  local reads = arguments.list(function()
    local key, version = arguments.texts(2)
    return { key = key, version = version }
  end)
  local changes = arguments.list(function()
    local key, letter, value = arguments.texts(3)
    return { key = key, letter = letter, value = value }
  end)
  return reads, changes
end

-- The stored texts for reads or changes of a bucket, in their order.
local function entries_of(bucket, uses)
  local keys = {}
  for i, use in ipairs(uses) do
    keys[i] = use.key
  end
  return hmget(bucket.key, keys)
end

-- Why a bucket may not grow to the counted size. A bucket over its limits may shrink or stay as it is.
local function outgrown(bucket, counted)
  local function over(what, before, now, max)
    return now > before and now > max and 'state had changed and has no room for this: bucket ' .. bucket.name .. ' would have '
      .. digits(now) .. ' ' .. what .. ', and may have ' .. digits(max)
  end
  return over('entries', counted.before, counted.entries, bucket.entries_max)
    or over('bytes', counted.bytes_before, counted.bytes, bucket.bytes_max)
end

-- The new value for each change, false for none; or nil, and why there is a conflict.
local function judge_state(item)
  if not item.bucket then
    return {}
  end
  for i, text in ipairs(entries_of(item.bucket, item.reads)) do
    local read = item.reads[i]
    if (entry_parse(text) or '0') ~= read.version then
      return nil, 'state had changed since it was read: ' .. read.key .. ' of bucket ' .. item.bucket.name
    end
  end

  local values = {}
  item.old = entries_of(item.bucket, item.changes)
  for i, change in ipairs(item.changes) do
    values[i] = change.letter == 's' and change.value or false
    if change.letter == 'a' then
      local _, before = entry_parse(item.old[i])
      -- A value that can't be read counts as none. Otherwise it would block the key forever.
      values[i] = add_exactly(before or '0', change.value)
      if not values[i] then
        return nil, 'state had changed and cannot grow by ' .. change.value .. ': ' .. change.key .. ' of bucket ' .. item.bucket.name
      end
    end
  end

  if #values > 0 then
    item.counted = bucket_open(item.bucket.name, item.bucket.key)
    for i, value in ipairs(values) do
      bucket_count(item.counted, item.changes[i].key, item.old[i], value)
    end
    local why = outgrown(item.bucket, item.counted)
    if why then
      return nil, why
    end
  end
  return values
end

-- Stages the values from `judge_state`. Returns the last number of the sequence.
local function change_state(item, values, sequence)
  if #values == 0 then
    return sequence
  end
  local version = sequence + 1
  for i, value in ipairs(values) do
    bucket_write(item.counted, item.changes[i].key, item.old[i], digits(version), value or nil)
  end
  bucket_close(item.counted)
  return version
end
