#!lua flags=no-writes,allow-oom
-- state_read: some entries of a bucket at one moment, and its size.
--
-- KEYS  the sizes of all buckets, and the bucket's entries. A user who may only enqueue has no access to some other globals
-- ARGV  the bucket, then keys
-- Returns { entries, bytes, then for each key: its `version value`, or nothing }
local KEY = { holdings = KEYS[1] }
--- @include clock
--- @include state

local keys = {}
for i = 2, #ARGV do
  keys[i - 1] = ARGV[i]
end
local entries, bytes = holding_read(ARGV[1])
local reply = { digits(entries), digits(bytes) }
for i, text in ipairs(hmget(KEYS[2], keys)) do
  reply[i + 2] = text or ''
end
return reply
