#!lua flags=allow-oom
-- pause: stops claims from a queue, which need not have a job yet. recall.lua recalls its prefetched jobs.
--
-- KEYS  the globals
-- ARGV  queue
-- Returns 1 when it was not paused before, else 0
--- @include globals

return redis.call('SADD', KEY.paused, ARGV[1])
