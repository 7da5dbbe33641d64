-- Checks that a caller holds a job's lease.
--- @include lease

-- The lease of a job, if this session and token hold it (rule 2).
local function held_lease(rid, session, token)
  local lease = lease_parse(rid, redis.call('HGET', KEY.running, rid) or '')
  return lease and lease.session == session and lease.token == token and lease
end
