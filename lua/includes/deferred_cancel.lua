-- A job whose runner was lost during a transaction may have a receipt with follow-up jobs. So its cancel is deferred: the job
-- stays in its lane, until a runner cancels it or completes it from the receipt.
--- @include clock
--- @include past
--- @include unconfirmed

local function must_defer_cancel(past)
  return past.crashes > 0 and may_have_committed(past.tail)
end

-- Records the cancel in a past, and makes the job due. Call it each time that the job returns to its lane.
local function defer_cancel(past, message)
  if not has_pending_cancel(past.tail) then
    past_note(past, 'cancelling', '', '', message)
  end
  past.due = digits(math.min(tonumber(past.due), NOW_MS))
end

-- Whether a leased job was cancelled: during this lease, or by a deferred cancel before it. Call it before the past
-- gets the event of this lease.
local function is_cancel_requested(lease, recall, past)
  if recall and recall == lease.session .. ' ' .. lease.token .. ' c' then
    return true
  end
  return has_deferred_cancel(lease.crashes, past.tail)
end
