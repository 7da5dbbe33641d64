#!lua flags=allow-oom
-- check_sequence: raises numbers that are lower than those in use.
--
-- KEYS  the globals, then the quarantine
-- ARGV  1 to repair else 0, the largest order in use, the largest record in bytes
-- Returns for each finding: check, place, message, what was done or ''
--
-- Record ids come from the sequence. If it were behind, a new job would replace an old one.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include finding

local mends = arguments.text() == '1'
local order = arguments.number()
local bytes = arguments.number()
local sequence = redis.call('GET', KEY.seq)
local number = tonumber(string.match(sequence or '', '^' .. LAYOUT .. ':(%d+)$'))
local raised = (number or 0) < order or sequence and not number
if raised then
  found('sequence', 'seq', (sequence or 'nothing') .. ' is behind the last order in use, ' .. digits(order), 'raised to it')
end
local record_max = redis.call('HGET', KEY.meta, 'record_max') or '0'
if not (tonumber(record_max) and tonumber(record_max) >= bytes) then
  hset(KEY.meta, 'record_max', digits(bytes))
  found('counter', 'meta record_max', record_max .. ' is less than a record of ' .. digits(bytes) .. ' bytes', 'raised to it')
end
if mends and #findings > 0 then
  flush()
  if raised then
    sequence_write(order)
  end
end
return findings_reply(mends)
