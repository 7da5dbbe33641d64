#!lua
-- add_token: adds a token of the HTTP API.
--
-- KEYS  the tokens
-- ARGV  the most tokens, the name, the record
-- Returns added, taken (another token has the name) or full. A repeat returns added again.
-- Errors Redis itself refuses with OOM when it is at its memory limit.

local known = redis.call('HGET', KEYS[1], ARGV[2])
if known then
  return known == ARGV[3] and 'added' or 'taken'
elseif redis.call('HLEN', KEYS[1]) >= tonumber(ARGV[1]) then
  return 'full'
end
redis.call('HSET', KEYS[1], ARGV[2], ARGV[3])
return 'added'
