-- Findings of the doctor, and its repairs. It deletes nothing: what it removes is kept in the hash KEY.quarantine, the last
-- key of a doctor's script: see lua/README.md.
--- @include clock
--- @include stage

local findings = {}

-- Adds a finding. `mended` is the staged repair.
local function found(check, place, message, mended)
  findings[#findings + 1] = { check = check, place = place, message = message, mended = mended }
end

-- The reply of a doctor's script. A repair counts only if the doctor `mends`.
local function findings_reply(mends)
  local reply = {}
  for _, finding in ipairs(findings) do
    table.insert(reply, finding.check)
    table.insert(reply, finding.place)
    table.insert(reply, finding.message)
    table.insert(reply, mends and finding.mended or '')
  end
  return reply
end

-- Stages the move of one field of a hash into quarantine.
local function set_aside(key, what, field, value)
  hset(KEY.quarantine, NOW_TEXT .. ' ' .. what .. ' ' .. field, value)
  hdel(key, field)
end
