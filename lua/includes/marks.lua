-- Whether a job has run, started or been requeued, by the texts of its past and its lease.
--- @include clock

-- A history keeps so many of its first events, and of its last.
local EVENTS_FIRST, EVENTS_LAST = 10, 40

-- The marks of a job, by its past: 1 once it has run, 2 once an operator has requeued it, 3 for both.
-- lua/README.md describes how they are stored.
local function marks_of(past)
  local state, zeros, at = string.match(past or '', '^(%a)[^\n]* (0*)%d+\n()')
  if zeros ~= '' then
    return zeros and #zeros - 1 or 0
  elseif state == 'c' then
    return 1
  end
  local started, requeued = 0, 0
  -- The result comes first, and is empty.
  local length, start = string.match(past, '^(%d+):()', at)
  while length do
    local word = string.match(past, '^E%d+\31%d+\31(%a+)\31', start)
    started = (word == 'reclaimed' or string.find(past, '^R%d+\31', start)) and 1 or started
    requeued = word == 'requeued' and 2 or requeued
    length, start = string.match(past, '^(%d+):()', start + length + 1)
  end
  return started + requeued
end

-- The count of events in a past, with its marks.
local function marked_count(events, marks)
  return string.rep('0', marks + 1) .. string.format('%d', events)
end

-- Whether a run of the job has ended, or was lost with its runner. See also lease_runs.
local function has_run(past)
  return marks_of(past) % 2 == 1
end

-- Whether one of those runs counts as a start. If none does, max_attempts has a leading zero.
local function has_started(past)
  return has_run(past) and not string.find(past, '^%a %d+ 0%d')
end

-- Whether the job of a lease has started: it is due, and was not claimed only to get its key.
local function lease_runs(lease)
  local due, digit = string.match(lease or '', '^%S+ %d+ %d+ %d+ %d+ (%d+) %d+ (%d)')
  return due and tonumber(due) <= NOW_MS and digit ~= '0'
end

local function was_requeued(past)
  return marks_of(past) >= 2
end
