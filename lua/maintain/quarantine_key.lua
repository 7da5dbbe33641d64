#!lua flags=allow-oom
-- quarantine_key: moves a whole key into quarantine.
--
-- KEYS  the key, its new name
-- ARGV  the type that was seen, 1 when it expires by itself else 0
-- Returns moved; gone when the key has changed since; taken when the new name exists

if redis.call('TYPE', KEYS[1]).ok ~= ARGV[1] or (redis.call('PTTL', KEYS[1]) >= 0) ~= (ARGV[2] == '1') then
  return 'gone'
end
return redis.call('RENAMENX', KEYS[1], KEYS[2]) == 1 and 'moved' or 'taken'
