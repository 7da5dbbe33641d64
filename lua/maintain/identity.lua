#!lua flags=allow-oom
-- identity: the store's name, made at its first use.
--
-- KEYS  the globals, without those of gates and journals
-- ARGV  the name, if it has none yet
-- Returns the name
--- @include globals

redis.call('HSETNX', KEY.meta, 'store_id', ARGV[1])
return redis.call('HGET', KEY.meta, 'store_id')
