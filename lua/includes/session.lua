-- The entry of a session in KEY.sessions: see lua/README.md.
--- @include clock
--- @include stage

-- Returns the beat of a session, and the text that its last heartbeat has stored after it. 0 and nil for an unknown session.
local function session_read(session)
  local beat, last_heartbeat = string.match(redis.call('HGET', KEY.sessions, session) or '', '^(%d+) (.*)$')
  return tonumber(beat or '0'), last_heartbeat
end

-- Stages the entry.
local function session_write(session, beat, last_heartbeat)
  hset(KEY.sessions, session, digits(beat) .. ' ' .. last_heartbeat)
end
