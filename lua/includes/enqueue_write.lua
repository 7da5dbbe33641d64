-- Writes what enqueue_decide.lua has decided: all of it, or nothing.
--- @include clock
--- @include fail
--- @include chunked
--- @include memoized
--- @include permissions
--- @include member
--- @include past
--- @include sequence

local function write_enqueued(changes, key_lines)
  local LETTERS = { 'h', 'n', 'l', 's' }
  local due_text = memoized(digits)
  local record_max = changes.record_max

  -- A command that reads the lines of keys, if this user may not run it.
  local function forbidden_read()
    if KEY.open then
      for _, command in ipairs({ 'ZRANGEBYLEX', 'ZLEXCOUNT' }) do
        if not redis.acl_check_cmd(command, KEY.lines, '0', '0') then
          return command
        end
      end
      return not redis.acl_check_cmd('ZSCORE', KEY.lines, '0') and 'ZSCORE' or nil
    end
  end

  -- One table serves all jobs without a history, because a whole batch may be overdue.
  local fresh = nil

  -- The past of a job that this batch has moved: only its due time if it is new or replaced, otherwise with one more event.
  local function moved_past(target)
    local due = due_text(target.due)
    if target.new or target.replaced then
      fresh = fresh or past_fresh(0, 0, due, target.order)
      fresh.due = due
      fresh.order = target.order
      -- It holds its key as a job that has run, but has not started.
      fresh.marks.ran = target.replaced and target.is_first and true or nil
      return past_text(fresh)
    end

    local past = target.past and assert(past_parse(target.past)) or past_fresh(0, 0, due, target.order)
    past.due = due
    past_note(past, 'rescheduled')
    past.marks.rescheduled_us = NOW_US
    return past_text(past)
  end

  -- The arguments of each command that writes; by key where there are several.
  local records, pasts, ids, logs, adds, removes, heads, lined_up, members = {}, {}, {}, {}, {}, {}, {}, {}, {}
  local function two(list, first, second)
    local n = #list
    list[n + 1], list[n + 2] = first, second
  end

  local function list_of(map, key)
    local list = map[key]
    if not list then
      list = {}
      map[key] = list
    end
    return list
  end

  -- Removes the old place and data of a job that moves.
  local function leave(target)
    table.insert(list_of(removes, target.left[target.part]), target.member)
    if target.replaced then
      table.insert(logs, target.rid)
      for attempt in string.gmatch(string.match(redis.call('HGET', KEY.logs, target.rid) or '', '^[^\n]*'), '%d+') do
        table.insert(logs, target.rid .. ':' .. attempt)
      end
    end
  end

  for _, target in ipairs(changes.touched) do
    local rid, member = target.rid, target.rid
    if target.record then
      two(records, rid, target.record)
      record_max = math.max(record_max, #target.record)
    end
    if target.field then
      two(ids, target.field, rid)
    end
    if not target.new then
      leave(target)
    end
    -- A record has no negative delay.
    if not target.new or target.due < target.accepted then
      two(pasts, rid, moved_past(target))
      member = member_long(target.order, rid, target.attempt, target.crashes)
    end
    if target.batch then
      two(members, rid, target.batch)
    end
    local part = target.new_part or target.part
    local key = target.lane[part]
    two(list_of(adds, key), due_text(target.due), member)
    if target.own and (target.gate or target.was) then
      local place = { lane = target.lane.name, part = LETTERS[part], member = member, due = target.due }
      lined_up[#lined_up + 1] = { gate = target.gate, was = target.was, now = place, is_first = target.is_first }
    end
    local head = heads[key]
    if head then
      head.due = math.min(head.due, target.due)
    elseif not target.gate then
      local before = tonumber(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES')[2])
      heads[key] = { lane = target.lane.name, before = before, due = target.due }
    end
  end

  -- Everything is decided. Foreign data under a key that will be written must show before the first write. Indexes were
  -- read above.
  local function typed(command, key)
    local answer = redis.pcall(command, key)
    if type(answer) == 'table' and answer.err then
      fail('HOURHAND_WRONGTYPE', key .. ' is not ours')
    end
  end
  typed('HLEN', KEY.jobs)
  typed('HLEN', KEY.totals)
  typed('SCARD', KEY.lanes)
  for key, list in pairs({ [KEY.past] = pasts, [KEY.ids] = ids, [KEY.logs] = logs }) do
    if #list > 0 then
      typed('HLEN', key)
    end
  end
  for key in pairs(removes) do
    typed('ZCARD', key)
  end
  if lined_up[1] or members[1] or (KEY.open and pasts[1]) then
    typed('ZCARD', KEY.places)
    typed('HLEN', KEY.members)
    typed('ZCARD', KEY.lines)
    typed('ZCARD', KEY.open)
    typed('HLEN', KEY.gates)
    typed('ZCARD', KEY.rests)
  end

  local forbidden = forbidden_write(KEY.seq) or forbidden_read()
  if forbidden then
    fail('NOPERM', 'in scripts this user may not run ' .. forbidden)
  end

  -- Writes.
  sequence_write(changes.sequence)
  for key, list in pairs(removes) do
    chunked('ZREM', key, list)
  end
  chunked('HDEL', KEY.logs, logs)
  for lane, count in pairs(changes.new_jobs) do
    redis.call('SADD', KEY.lanes, lane.name)
    if count > 0 then
      redis.call('HINCRBY', KEY.totals, lane.queue .. ':enqueued', count)
    end
  end
  chunked('HSET', KEY.jobs, records)
  chunked('HSET', KEY.past, pasts)
  chunked('HSET', KEY.ids, ids)
  for key, list in pairs(adds) do
    chunked('ZADD', key, list)
  end
  if record_max > changes.record_max then
    redis.call('HSET', KEY.meta, 'record_max', digits(record_max))
  end
  if not changes.has_layout then
    redis.call('HSET', KEY.meta, 'layout', LAYOUT)
  end
  if changes.marks_lookalike then
    redis.call('HSET', KEY.meta, 'lookalikes', '1')
  end
  local gates = {}
  for _, job in ipairs(lined_up) do
    if job.was then
      redis.call('ZREM', KEY.lines, key_lines.line_of(job.was.gate, job.was, true), key_lines.line_of(job.was.gate, job.was, false))
      gates[job.was.gate] = true
    end
    if job.gate then
      redis.call('ZADD', KEY.lines, '0', key_lines.line_of(job.gate, job.now, job.is_first))
      gates[job.gate] = true
    end
  end
  for _, target in ipairs(KEY.open and changes.touched or {}) do
    local batch = not target.new and (target.replaced or target.batch) and redis.call('HGET', KEY.members, target.rid)
    if batch then
      redis.call('HDEL', KEY.members, target.rid)
      redis.call('ZREM', KEY.places, key_lines.place_of('b/' .. batch, target.rid))
      gates['b/' .. batch], key_lines.has_joined['b/' .. batch] = true, true
    end
  end
  for i = 1, #members, 2 do
    gates[key_lines.join_batch(members[i], members[i + 1])] = true
  end
  for gate in pairs(gates) do
    key_lines.show(gate)
  end
  for _, head in pairs(heads) do
    if not head.before or head.due < head.before then
      key_lines.signal(head.lane, digits(head.due))
    end
  end
end
