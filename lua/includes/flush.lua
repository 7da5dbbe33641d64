-- Writes what is staged, and brings the gates up to date.
--- @include stage
--- @include gates

-- The globals are checked once: writes after the first may touch any of them.
local globals_checked = false
local function flush()
  if not globals_checked then
    check_before_writes(
      { KEY.jobs, KEY.past, KEY.running, KEY.recalls, KEY.ids, KEY.totals, KEY.sizes, KEY.sessions, KEY.holders, KEY.logs, KEY.meta },
      { KEY.memory, KEY.made, KEY.orphans, KEY.malformed })
    globals_checked = true
  end
  write_stages(watch_gates)
end
