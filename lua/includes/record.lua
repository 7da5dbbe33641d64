-- A job's record: see lua/README.md.
local function record_parse(rid, text)
  local max, queue, kind, id, enqueued, delay, options, at =
    string.match(text, '^(%d*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(%w+)\31(%w*)\31([^\31]*)\31()')
  if not max then
    return nil
  end
  local generated = string.sub(id, 1, 1) == '\30'
  return {
    rid = rid, max = max, queue = queue, kind = kind == '' and queue or kind,
    id = generated and '' or id, suffix = generated and string.sub(id, 2) or nil,
    enqueued = tonumber(enqueued, 36), delay = delay == '' and 0 or tonumber(delay, 36),
    priority = string.match(options, '^p(%a)') or 'n', options = options, bytes = #text,
  }
end

-- The kind of a record without the mark of a lane for keys, and its payload; nothing for a damaged record.
local function kind_and_payload(text)
  local queue, kind, at = string.match(text, '^%d*\31([^\31]*)\31([^\31]*)\31' .. string.rep('[^\31]*\31', 4) .. '()')
  if queue then
    return (string.gsub(kind == '' and queue or kind, '%.%-$', '')), string.sub(text, at)
  end
end

-- The state, due time, time to forget and summary in an entry of `ids`; nil unless the id is only remembered. The summary may be ''.
local function entry_remembered(entry)
  return string.match(entry, '^~(%a) (%d+) (%d+) ?(%S*)$')
end

-- The record id in an entry of `ids`; nil if the entry has none.
local function entry_record(entry)
  return entry and #entry == 14 and string.match(entry, '^%d+$') or nil
end
