-- Writes the record of a job: see lua/README.md.
--- @include clock

-- All arguments are the stored texts. `head` has the fields before the id, each with its separator.
local function record_text(head, id, enqueued, delay, options, payload)
  return head .. id .. '\31' .. enqueued .. '\31' .. delay .. '\31' .. options .. '\31' .. payload
end

-- The record with the parts that `new` has: head, id, delay, options or payload. A damaged record stays as it is.
local function record_changed(record, new)
  local head, id, enqueued, delay, options, payload_at =
    string.match(record, '^([^\31]*\31[^\31]*\31[^\31]*\31)([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31()')
  if not head then
    return record
  end

  local payload = new.payload or string.sub(record, payload_at)
  return record_text(new.head or head, new.id or id, enqueued, new.delay or delay, new.options or options, payload)
end

-- The field `id` for a generated id with this random part.
local function generated_id_text(suffix)
  return '\30' .. suffix
end

-- Raises `record_max` for a record that has been written.
local function note_record_bytes(bytes)
  if bytes > (tonumber(redis.call('HGET', KEY.meta, 'record_max') or '') or 0) then
    redis.call('HSET', KEY.meta, 'record_max', digits(bytes))
  end
end
