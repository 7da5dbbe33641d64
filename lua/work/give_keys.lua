#!lua flags=allow-oom
-- give_keys: gives claimed jobs a key, and puts them into the line of it. The attempt does not count.
--
-- KEYS  the globals, then seven for each lane (see includes/lanes.lua)
-- ARGV  lanes; then for each job: its lane, that for jobs with keys beside it, record id, session, token, and its new
--       record up to the id and from after the times to the payload (see lua/README.md)
-- Returns how many jobs have got a key. A job whose lease is another one, or that is cancelled, stays as it is
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include held_lease
--- @include member
--- @include lanes
--- @include waiting
--- @include record_text

local lanes = lanes_read(arguments)
local given, held_by = 0, {}
-- Foreign data under this must show before the first write.
redis.call('SCARD', KEY.lanes)

while arguments.remain() do
  local lane = lanes[arguments.number()]
  local target = lanes[arguments.number()]
  local rid, session, token, before_id, after_times = arguments.texts(5)
  local lease, record = held_lease(rid, session, token), redis.call('HGET', KEY.jobs, rid)
  local is_readable = string.find(record or '', '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31%w+\31%w*\31[^\31]*\31')
  if lease and is_readable and lease.kind == lane.kind and lease.queue == lane.queue
    and redis.call('HGET', KEY.recalls, rid) ~= recall_text(lease, 'c') then
    local new = record_changed(record, { head = before_id, options = string.sub(after_times, 2, -2) })
    hset(KEY.jobs, rid, new)
    hdel(KEY.running, rid)
    hdel(KEY.recalls, rid)
    hincr(KEY.totals, lane.queue .. ':running', -1)
    hincr(KEY.holders, lease.session, -1)
    held_by[lease.session] = true
    wait_in(target[part_of(lease.priority, lease.crashes)], target.name, lease.due, lease.member)
    given = given + 1
    pending.not_run[rid] = true
  end
end
flush()
drop_empty_holders(held_by)
publish_heads()
return given
