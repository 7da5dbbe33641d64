-- A lease: the value of `running` for a leased job. lua/README.md has its format.
--- @include clock

local function lease_parse(rid, text)
  local LEASE = '^(%S+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%S+) (%S+) (%S+) (%a) (%d+) (.*)$'

  local session, token, attempt, max, crashes, due, order, claimed, marks, member, queue, kind, priority, bytes, id =
    string.match(text, LEASE)
  if not session then
    return nil
  end
  return {
    rid = rid, session = session, token = token, attempt = tonumber(attempt), max = tonumber(max),
    crashes = tonumber(crashes), due = due, order = order, claimed = claimed, member = member, queue = queue, kind = kind,
    priority = priority, record_bytes = tonumber(bytes), id = id, marks = marks,
  }
end

-- Whether the job of a lease has not started: it is prefetched, or only gets its key. marks.lua has the same for its text.
local function is_held(lease)
  return tonumber(lease.due) > NOW_MS or lease.marks == 'for_key'
end

-- The value of `recalls` that asks the runner of a lease to cancel its job (c), or to release it (r).
local function recall_text(lease, action)
  return lease.session .. ' ' .. lease.token .. ' ' .. action
end

-- Whether a leased job was cancelled: during this lease, or before it, while it might have had a receipt.
local function is_cancel_requested(lease, recall, past)
  return past.marks.cancelling or recall == recall_text(lease, 'c')
end

-- Call this after `flush`. Sessions without leases leave the list of holders.
local function drop_empty_holders(sessions)
  for session in pairs(sessions) do
    if tonumber(redis.call('HGET', KEY.holders, session) or '0') <= 0 then
      redis.call('HDEL', KEY.holders, session)
    end
  end
end
