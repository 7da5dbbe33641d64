#!lua
-- state_change: changes entries of a bucket, if those that were read are unchanged.
--
-- KEYS  the globals, then the bucket's entries
-- ARGV  the bucket, its limits in entries and bytes, then its reads and changes as in work/commit.lua
-- Returns the version of the changed entries; nil after a conflict
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--- @include globals
--- @include arguments
--- @include flush
--- @include commit_state

local name, entries_max, bytes_max = arguments.texts(3)
local item = {
  bucket = { name = name, key = KEYS[GLOBALS + 1], entries_max = tonumber(entries_max), bytes_max = tonumber(bytes_max) },
}
item.reads, item.changes = state_uses_read(arguments)

expect('hash', item.bucket.key)
expect('hash', KEY.holdings)
expect('zset', KEY.buckets)
local values = judge_state(item)
if not values then
  return nil
end

local sequence = change_state(item, values, sequence_read())
flush()
sequence_write(sequence)
return digits(sequence)
