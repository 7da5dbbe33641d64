#!lua
-- write_journals: writes the journals of attempts, if their leases are still held.
--
-- KEYS  the globals without those of gates, the journals, their index
-- ARGV  for each: record id, session, token, attempt, the journal
-- Returns a string with one letter for each: D done, S stale
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--- @include globals
--- @include arguments
--- @include clock
--- @include held_lease
--- @include journals

local answers = {}
while arguments.remain() do
  local rid, session, token, attempt, journal = arguments.texts(5)
  if held_lease(rid, session, token) then
    journal_put(rid, attempt, NOW_TEXT, journal)
    answers[#answers + 1] = 'D'
  else
    answers[#answers + 1] = 'S'
  end
end
return table.concat(answers)
