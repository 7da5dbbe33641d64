-- What the history of a job shows of a commit whose result is unknown, and of a cancel that waits for that result.
-- runner/crates/store/src/work/unconfirmed.rs has the same rules. `history` is the text of the events in a past.

local unconfirmed = { NOTE = '; it may have committed' }

-- Iterates over the events, the oldest first.
function unconfirmed.events_in(history)
  local at = 1
  return function()
    local length, start = string.match(history, '^(%d+):()', at)
    if not length then
      return nil
    end
    at = start + length + 1
    return string.sub(history, start, start + length - 1)
  end
end

-- The history in the past of a job that has not ended, and so has no result.
function unconfirmed.history_in(past)
  return string.match(past or '', '\n0:,(.*)') or ''
end

-- Whether the job may have a receipt that no later attempt has looked for.
function unconfirmed.may_have_committed(history)
  local is_unconfirmed = false
  for event in unconfirmed.events_in(history) do
    local outcome, reason = string.match(event, '^R%d+\31%d+\31%d+\31%d+\31[^\31]*\31[^\31]*\31(%a*)\31([^\31]*)')
    if string.find(event, unconfirmed.NOTE, 1, true) then
      is_unconfirmed = true
    elseif outcome == 'completed' or (reason or '') ~= '' then
      is_unconfirmed = false
    end
  end
  return is_unconfirmed
end

-- Whether a cancel is newer than the last attempt. Older events don't count, because a long history loses its middle.
function unconfirmed.has_pending_cancel(history)
  local is_pending = false
  for event in unconfirmed.events_in(history) do
    local word = string.match(event, '^E%d+\31%d+\31(%a+)\31') or 'started'
    if word == 'cancelling' then
      is_pending = true
    elseif word == 'started' or word == 'reclaimed' or word == 'requeued' then
      is_pending = false
    end
  end
  return is_pending
end

-- Whether a job that has not ended is to be cancelled, although its runner was lost.
function unconfirmed.has_deferred_cancel(crashes, history)
  return crashes > 0 and unconfirmed.has_pending_cancel(history)
end
