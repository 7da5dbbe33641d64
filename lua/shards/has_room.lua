#!lua
-- has_room: whether this shard takes new jobs.
--
-- KEYS  any key of the shard
-- Errors Redis itself refuses a script without flags where it would refuse a write.
return 1
