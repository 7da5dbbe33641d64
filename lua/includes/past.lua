-- A past: the value of `past`, which has the history of a job and its state. lua/README.md has its format.
--- @include clock
--- @include marks

local function past_parse(text)
  local PAST_HEADER = '^(%a) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%d+) (%d+) (%S+)\n(%d+):()'

  local state, attempt, max, crashes, due, order, bytes, expire, forget, session, token, events, marks, length, at =
    string.match(text, PAST_HEADER)
  if not state then
    return nil
  end
  return {
    state = state, attempt = tonumber(attempt), max = tonumber(max), crashes = tonumber(crashes), due = due,
    order = order, bytes = tonumber(bytes), expire = expire, forget = forget, session = session, token = token,
    events = tonumber(events), result = string.sub(text, at, at + length - 1), tail = string.sub(text, at + length + 1),
    marks = marks_apply({}, marks),
  }
end

-- Adds an event. If there are more than the first 10 and the last 40, the eleventh is dropped.
local function past_event(past, event)
  local EVENTS_FIRST, EVENTS_LAST = 10, 40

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
  past.events = past.events + 1
  past.tail = tail .. #event .. ':' .. event .. ','
end

local function past_text(past)
  -- Lua is slow to format a number, and most of these are 0.
  local attempt = past.attempt == 0 and '0' or past.attempt
  local max = past.max == 0 and '0' or past.max
  local crashes = past.crashes == 0 and '0' or past.crashes
  local bytes = past.bytes == 0 and '0' or past.bytes
  local events = past.events == 0 and '0' or past.events
  local result_bytes = past.result == '' and '0' or #past.result

  return past.state .. ' ' .. attempt .. ' ' .. max .. ' ' .. crashes .. ' ' .. past.due .. ' '
    .. past.order .. ' ' .. bytes .. ' ' .. past.expire .. ' ' .. past.forget .. ' ' .. past.session .. ' '
    .. past.token .. ' ' .. events .. ' ' .. marks_text(past.marks) .. '\n'
    .. result_bytes .. ':' .. past.result .. ',' .. past.tail
end

-- The past of a job without a history.
local function past_fresh(max, crashes, due, order)
  return {
    state = 'w', attempt = 0, max = max, crashes = crashes, due = due, order = order, bytes = 0, expire = '0', forget = '0',
    session = '-', token = '0', events = 0, marks = {}, result = '', tail = '',
  }
end

-- An event as it is stored. `event` is as runners send it: its letter, and what follows its attempt (and, for E, its time).
local function stored_event(attempt, event)
  local letter = string.sub(event, 1, 1)
  return letter .. attempt .. '\31' .. (letter == 'E' and NOW_US .. '\31' or '') .. string.sub(event, 2)
end

-- Adds an event that is no run.
local function past_note(past, word, runner, reason, message)
  local event = 'E' .. word .. '\31' .. (runner or '') .. '\31' .. (reason or '') .. '\31' .. (message or '')
  past_event(past, stored_event(past.attempt, event))
end
