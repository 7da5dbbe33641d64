-- The part of gates.lua for batches: who is a member, and when a batch ends. key_lines.lua has the record of a batch.
--- @include metadata
--- @include marks

-- `change(gate)` notes a changed gate, and `refresh()` brings those up to date.
local function new_batches(key_lines, pending, change, refresh)
  local batches = {}

  -- Takes a job out of its batch if it has ended, or was replaced by one that is not of this batch.
  function batches.leave(rid, batch)
    local state, record = string.sub(redis.call('HGET', KEY.past, rid) or '', 1, 1), redis.call('HGET', KEY.jobs, rid)
    if not record then
      state = pending.ending[rid] or 'x'
    elseif record_value(record, 'hourhand.batch') ~= batch or (pending.moving_in[rid] and not pending.moving_in[rid].is_member) then
      state = nil
    elseif not string.find(state, '[cdx]') or redis.call('HEXISTS', KEY.running, rid) == 1 then
      return
    end
    redis.call('HDEL', KEY.members, rid)
    redis.call('ZREM', KEY.places, key_lines.place_of('b/' .. batch, rid))
    if state then
      redis.call('HINCRBY', KEY.gates, 'n' .. state .. 'b/' .. batch, '1')
    end
    change('b/' .. batch)
  end

  -- The doctor's repair of a member whose job has ended or is gone.
  function batches.mend_member(rid)
    batches.leave(rid, redis.call('HGET', KEY.members, rid) or '')
    refresh()
  end

  -- Adds new jobs to their batches. A record may also be written again: that does not make a requeued job a member.
  function batches.join(records)
    for i = 1, #records, 2 do
      local batch = record_value(records[i + 1], 'hourhand.batch')
      local past = batch and redis.call('HGET', KEY.past, records[i])
      local copied = pending.moving_in[records[i]]
      if batch and not string.find(past or '', '^[cdx]') and (copied and copied.is_member or not copied and not marks_of(past).requeued_us) then
        change(key_lines.join_batch(records[i], batch))
      end
    end
  end

  -- Takes back the end of a requeued job, unless its batch has ended. A batch that is given up stays so, and keeps its numbers.
  function batches.rejoin(job)
    local batch = meta_value(meta_in(job.options), 'hourhand.batch')
    local gate = 'b/' .. batch
    local count = 'n' .. job.letter .. gate
    local state = key_lines.batch_state(gate)
    if (state == 'o' or state == 'g') and tonumber(redis.call('HGET', KEY.gates, count) or '0') > 0 then
      redis.call('HINCRBY', KEY.gates, count, '-1')
      redis.call('HSET', KEY.members, job.rid, batch)
      redis.call('ZADD', KEY.places, '0', key_lines.place_of(gate, job.rid))
      key_lines.show(gate)
    end
  end

  -- Gives a batch the stage and the numbers that it has in another store. If it has ended there, its jobs here begin a new one.
  function batches.set_batch(gate, state, numbers)
    key_lines.forget_batch(gate)
    if state ~= 'e' then
      redis.call('HSET', KEY.gates, 'nc' .. gate, numbers[1], 'nd' .. gate, numbers[2], 'nx' .. gate, numbers[3])
    end
    key_lines.note_batch(gate, state, numbers)
    key_lines.show(gate)
  end

  -- The last jobs that this script leases, by the gate of their batch.
  local after = {}
  function batches.starts_after(gate, rid)
    after[gate] = after[gate] or {}
    table.insert(after[gate], rid)
  end

  -- Ends the batches of those jobs. All their last jobs keep the final numbers, and wait for nothing more.
  function batches.end_started()
    for gate, rids in pairs(after) do
      for _, line in ipairs(key_lines.lines_of(gate, '-1')) do
        local rid = key_lines.rid_in(gate, line)
        local member, lane, part, due = string.match(line, '^([%d%.]+)\31([^\31]*)\31(%a)\31(%d+)$', #gate + 18)
        local place = { lane = lane, part = part, member = member, due = tonumber(due) }
        local is_first = tonumber(string.sub(line, #gate + 2, #gate + 17)) == 0
        local own = key_lines.own_gate(lane, rid)
        redis.call('ZREM', KEY.lines, line)
        redis.call('ZADD', KEY.lines, '0', key_lines.line_of(own, place, is_first))
        change(own)
        table.insert(rids, rid)
      end
      for _, rid in ipairs(rids) do
        key_lines.tell_numbers(gate, rid, '\30b')
      end
      if key_lines.taken(gate) == 0 then
        local numbers = key_lines.batch_numbers(gate)
        key_lines.forget_batch(gate)
        key_lines.note_batch(gate, 'e', numbers)
      end
      change(gate)
    end
    after = {}
  end

  return batches
end
