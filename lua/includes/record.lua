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

-- The record id in an entry of `ids`; nil if the entry has none.
local function entry_record(entry)
  return entry and #entry == 14 and string.match(entry, '^%d+$') or nil
end
