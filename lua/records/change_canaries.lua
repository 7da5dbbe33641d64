#!lua flags=allow-oom
-- change_canaries: replaces the record of all canaries of handlers, if it still has the version that the caller knows.
--
-- KEYS  the globals
-- ARGV  that version (0 for none), the record
-- Returns the new version, or '' if the record has another one. A repeat returns the new version again.
-- It works in a full store too, because an abort or a rollback must. The record has a limit of its own.
--- @include globals

local known = redis.call('HMGET', KEY.meta, 'canaries_version', 'canaries')
local version, expected = tonumber(known[1] or '') or 0, tonumber(ARGV[1])
if version ~= expected then
  local is_repeat = version == expected + 1 and known[2] == ARGV[2]
  return is_repeat and known[1] or ''
end
local new = string.format('%.0f', version + 1)
redis.call('HSET', KEY.meta, 'canaries_version', new, 'canaries', ARGV[2])
return new
