-- The entry of a session in KEY.sessions: see lua/README.md.
--- @include clock

-- Returns the beat of a session, and the text that its last heartbeat has stored after it. 0 and nil for an unknown session.
local function session_read(session)
  local entry = redis.call('HGET', KEY.sessions, session) or ''
  local beat, at = string.match(entry, '^(%d+) ()')
  return tonumber(beat or '0'), at and string.sub(entry, at)
end

local function session_text(beat, last_heartbeat)
  return digits(beat) .. ' ' .. last_heartbeat
end
