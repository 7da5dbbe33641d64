-- The marks of a job: the facts of its life that rules read. runner/crates/core/src/job/marks.rs has their meanings.
-- As a table, they have each value as text, or `true` for 1.
--- @include clock

-- Sets the values of a text such as `ran,conflicts=2,lost=0` in `marks`, and returns them. 0 removes a mark.
local function marks_apply(marks, text)
  for name, value in string.gmatch(text, '([%a_]+)=?(%d*)') do
    marks[name] = value == '' or value ~= '0' and value or nil
  end
  return marks
end

local function marks_text(marks)
  local parts = {}
  for name, value in pairs(marks) do
    parts[#parts + 1] = value == true and name or name .. '=' .. value
  end
  table.sort(parts)
  return parts[1] and table.concat(parts, ',') or '-'
end

-- The text of the marks in the text of a past, which may be missing.
local function marks_text_in(past)
  return string.match(past or '', '^[^\n]* (%S+)\n') or '-'
end

local function marks_of(past)
  return marks_apply({}, marks_text_in(past))
end

-- Whether the job of a lease has started, by the text of that lease: it is due, and was not claimed only to get its key.
local function lease_runs(lease)
  local due, marks = string.match(lease or '', '^%S+ %d+ %d+ %d+ %d+ (%d+) %d+ %d+ (%S+)')
  return due and tonumber(due) <= NOW_MS and marks ~= 'for_key'
end
