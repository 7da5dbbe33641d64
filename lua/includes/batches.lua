-- The part of gates.lua for batches: who is a member, and when a batch ends. enqueue.lua has the record of a batch.

-- Takes a job out of its batch if it has ended, or was replaced by one that is not of this batch.
local function leave_batch(rid, batch)
  local state, record = string.sub(redis.call('HGET', PAST, rid) or '', 1, 1), redis.call('HGET', JOBS, rid)
  if not record then
    state = ending[rid] or 'x'
  elseif record_value(record, 'hourhand.batch') ~= batch or (moving_in[rid] and not moving_in[rid].is_member) then
    state = nil
  elseif not string.find(state, '[cdx]') or redis.call('HEXISTS', RUNNING, rid) == 1 then
    return
  end
  redis.call('HDEL', MEMBERS, rid)
  redis.call('ZREM', PLACES, 'b/' .. batch .. '\31' .. rid)
  if state then
    redis.call('HINCRBY', GATES, 'n' .. state .. 'b/' .. batch, '1')
  end
  change('b/' .. batch)
end

-- Takes a job out of its batch if it has ended without that.
function made.mend_member(rid)
  leave_batch(rid, redis.call('HGET', MEMBERS, rid) or '')
  refresh()
end

-- Adds new jobs to their batches. A record may also be written again: that does not make a requeued job a member.
local function join_batches(records)
  for i = 1, #records, 2 do
    local batch = record_value(records[i + 1], 'hourhand.batch')
    local past = batch and redis.call('HGET', PAST, records[i])
    local copied = moving_in[records[i]]
    if batch and not string.find(past or '', '^[cdx]') and (copied and copied.is_member or not copied and not was_requeued(past)) then
      change(join_batch(records[i], batch))
    end
  end
end

-- Takes back the end of a requeued job, if its batch is still open.
function made.rejoin(job)
  local batch = meta_value(meta_in(job.options), 'hourhand.batch')
  local count = 'n' .. job.letter .. 'b/' .. batch
  if batch_state('b/' .. batch) == 'o' and tonumber(redis.call('HGET', GATES, count) or '0') > 0 then
    redis.call('HINCRBY', GATES, count, '-1')
    show(join_batch(job.rid, batch))
  end
end

-- Gives a batch the stage and the numbers that it has in another store. If it has ended there, its jobs here begin a new one.
function made.set_batch(gate, state, numbers)
  forget_batch(gate)
  if state ~= 'e' then
    redis.call('HSET', GATES, 'nc' .. gate, numbers[1], 'nd' .. gate, numbers[2], 'nx' .. gate, numbers[3])
  end
  note_batch(gate, state, numbers)
  show(gate)
end

-- The last jobs that this script leases, by the gate of their batch.
local after = {}
local function starts_after(gate, rid)
  after[gate] = after[gate] or {}
  table.insert(after[gate], rid)
end

-- Ends the batches of those jobs. All their last jobs keep the final numbers, and wait for nothing more.
local function end_batches()
  for gate, rids in pairs(after) do
    for _, line in ipairs(lines_of(gate, '-1')) do
      local rid = rid_in(gate, line)
      local own = own_gate(string.match(line, '^[^\31]*\31([^\31]*)', #gate + 2), rid)
      redis.call('ZREM', LINES, line)
      redis.call('ZADD', LINES, '0', own .. string.sub(line, #gate + 1))
      change(own)
      table.insert(rids, rid)
    end
    for _, rid in ipairs(rids) do
      tell_numbers(gate, rid, '\30b')
    end
    if taken(gate) == 0 then
      local numbers = batch_numbers(gate)
      forget_batch(gate)
      note_batch(gate, 'e', numbers)
    end
    change(gate)
  end
  after = {}
end
