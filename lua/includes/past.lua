-- A past: the value of `past`, which has the history of a job and its state. lua/README.md has its format.
--- @include clock
--- @include marks

local function past_parse(text)
  local PAST_HEADER = '^(%a) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%d+) (%d+)\n(%d+):()'

  local state, attempt, max, crashes, due, order, bytes, expire, forget, session, token, events, length, at =
    string.match(text, PAST_HEADER)
  if not state then
    return nil
  end
  local marks = marks_of(text)
  return {
    state = state, attempt = tonumber(attempt), max = tonumber(max), crashes = tonumber(crashes), due = due,
    order = order, bytes = tonumber(bytes), expire = expire, forget = forget, session = session, token = token,
    events = tonumber(events), result = string.sub(text, at, at + length - 1), tail = string.sub(text, at + length + 1),
    ran = marks % 2 == 1, started = marks % 2 == 1 and has_started(text), requeued = marks >= 2,
  }
end

-- Adds an event. If there are more than the first 10 and the last 40, the eleventh is dropped.
local function past_event(past, event, is_no_start)
  local tail = past.tail
  if past.events >= EVENTS_FIRST + EVENTS_LAST then
    local at = 1
    for _ = 1, EVENTS_FIRST do
      local length, start = string.match(tail, '^(%d+):()', at)
      at = start + length + 1
    end
    local length, start = string.match(tail, '^(%d+):()', at)
    tail = string.sub(tail, 1, at - 1) .. string.sub(tail, start + length + 1)
  end
  local is_run = string.byte(event) == string.byte('R')
  past.events, past.started = past.events + 1, past.started or is_run and not is_no_start
  past.ran = past.ran or past.started or is_run
  past.tail = tail .. #event .. ':' .. event .. ','
end

local function past_text(past)
  -- A completed job needs no marks, and complete.lua writes none. Nor does an enqueue, in the first past of a job.
  local omits_marks = past.state == 'c' or past.omits_marks
  local events = omits_marks and past.events or marked_count(past.events, (past.ran and 1 or 0) + (past.requeued and 2 or 0))
  local max = past.ran and not past.started and '0' .. past.max or past.max
  return past.state .. ' ' .. past.attempt .. ' ' .. max .. ' ' .. past.crashes .. ' ' .. past.due .. ' '
    .. past.order .. ' ' .. past.bytes .. ' ' .. past.expire .. ' ' .. past.forget .. ' ' .. past.session .. ' '
    .. past.token .. ' ' .. events .. '\n' .. #past.result .. ':' .. past.result .. ',' .. past.tail
end

-- The past of a job without a history.
local function past_fresh(max, crashes, due, order)
  return {
    state = 'w', attempt = 0, max = max, crashes = crashes, due = due, order = order, bytes = 0, expire = '0', forget = '0',
    session = '-', token = '0', events = 0, result = '', tail = '',
  }
end

-- An event as it is stored. `event` is as runners send it: its letter, and what follows its attempt (and, for E, its time).
local function stored_event(attempt, event)
  local letter = string.sub(event, 1, 1)
  return letter .. attempt .. '\31' .. (letter == 'E' and NOW_US .. '\31' or '') .. string.sub(event, 2)
end

-- Adds an event that is no run.
local function past_note(past, word, runner, reason, message)
  past.started, past.requeued = past.started or word == 'reclaimed', past.requeued or word == 'requeued'
  local event = 'E' .. word .. '\31' .. (runner or '') .. '\31' .. (reason or '') .. '\31' .. (message or '')
  past_event(past, stored_event(past.attempt, event))
end
