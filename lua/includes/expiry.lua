-- Whether a job that is claimed now has expired, and will not start. runner/crates/engine/src/run/start_check.rs has the same rule.
--- @include facts
local function has_expired(rid, record, due)
  local accepted, options = string.match(record, '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31(%w+)\31%w*\31([^\31]*)')
  local ms = tonumber(meta_value(meta_in(options), 'hourhand.expires_in') or '')
  local expires = ms and tonumber(accepted, 36) + ms
  return expires and expires < NOW_MS and tonumber(due) <= expires and marks_of(redis.call('HGET', PAST, rid)) == 0
end
