-- A job whose runner was lost during a transaction may have a receipt with follow-up jobs. So its cancel is deferred: the job
-- stays in its lane, until a runner cancels it or completes it from the receipt.
--- @include clock
--- @include past
--- @include unconfirmed
--- @include lease

local deferred_cancel = {}

function deferred_cancel.is_needed(past)
  return past.crashes > 0 and unconfirmed.may_have_committed(past.tail)
end

-- Records the cancel in a past, and makes the job due. Call it without a message each time that the job returns to its lane:
-- a long history loses the earlier events. That message is STILL_UNCONFIRMED in runner/crates/store/src/work/unconfirmed.rs.
function deferred_cancel.record(past, message)
  if not unconfirmed.has_pending_cancel(past.tail) then
    past_note(past, 'cancelling', '', '', message or 'its receipt is not read yet' .. unconfirmed.NOTE)
  end
  past.due = digits(math.min(tonumber(past.due), NOW_MS))
end

-- Whether a leased job was cancelled: during this lease, or by a deferred cancel before it. Call it before the past
-- gets the event of this lease.
function deferred_cancel.is_requested(lease, recall, past)
  if recall and recall == recall_text(lease, 'c') then
    return true
  end
  return unconfirmed.has_deferred_cancel(lease.crashes, past.tail)
end
