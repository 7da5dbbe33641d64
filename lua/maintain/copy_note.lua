#!lua flags=allow-oom
-- copy_note: writes a note about copies into `meta` (see runner/crates/store/src/maintain/copy.rs), or takes numbers of the sequence.
--
-- KEYS  the globals
-- ARGV  how many numbers to take; or 0, a field, and its text unless it is to be deleted
-- Returns the last number that was taken, or 0
--- @include globals
--- @include clock
--- @include flush

if ARGV[2] then
  redis.call(ARGV[3] and 'HSET' or 'HDEL', KEY.meta, unpack(ARGV, 2))
  return 0
end
local last = digits(sequence_read() + tonumber(ARGV[1]))
sequence_write(tonumber(last))
return last
