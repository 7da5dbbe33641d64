-- Writes what is staged, and brings the gates and `record_max` up to date.
--- @include stage
--- @include gates
--- @include record_text

-- The globals are checked once: writes after the first may touch any of them.
local globals_checked = false
local function flush()
  if not globals_checked then
    check_before_writes(
      { KEY.jobs, KEY.past, KEY.running, KEY.recalls, KEY.ids, KEY.totals, KEY.sizes, KEY.sessions, KEY.holders, KEY.logs, KEY.meta },
      { KEY.memory, KEY.made, KEY.orphans, KEY.malformed })
    globals_checked = true
  end

  local records = staged[KEY.jobs] and staged[KEY.jobs].set or {}
  local longest = 0
  for i = 2, #records, 2 do
    longest = math.max(longest, #records[i])
  end
  write_stages(watch_gates)
  if longest > 0 then
    note_record_bytes(longest)
  end
end
