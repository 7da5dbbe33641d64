-- Gates: how many jobs of a key, or of a kind, may run at once over all runners, and how fast they may start.
--
-- A job with a key waits in a lane of its own, whose kind ends with `.-`. The due indexes of this lane list all its
-- waiting jobs, as those of other lanes do. Claims take only what KEY.open has: of each key the one job that may start next.
-- So a million jobs behind one key delay no other.
--
-- lua/README.md has the names of gates, and their keys and records.
--
-- All but limits, rates and the records of batches follow from the jobs. `watch_gates` brings them up to date with everything that a script
-- stages. The doctor repairs them after damage.
--- @include clock
--- @include stage
--- @include member
--- @include marks
--- @include key_lines
--- @include batches
--- @include rates

local KEYED = '.-'
-- What the script tells the gates beside its staged writes, each by record id.
local pending = {
  -- The gates of a job that is leased, as in KEY.holds.
  taking = {},
  -- The state of a job that ends, and whose record is removed.
  ending = {},
  -- True for a lease that ends without a run.
  not_run = {},
  -- { is_first, is_member } for a waiting job from another store.
  moving_in = {},
}

local gates_made = nil
local function gates()
  if gates_made then
    return gates_made
  end
  local made, changed, order = {}, {}, {}
  local LETTERS = { 'h', 'n', 'l', 's' }
  local key_lines = new_key_lines()

  made.taken, made.own = key_lines.taken, key_lines.own_gate

  -- The gate of a job in a lane for keys.
  function made.of(rid, record)
    local queue, kind, options = string.match(record or redis.call('HGET', KEY.jobs, rid) or '',
      '^%d*\31([^\31]*)\31([^\31]*)\31[^\31]*\31%w+\31%w*\31([^\31]*)\31')
    if queue then
      return key_lines.gate_of(queue, queue .. ':' .. kind, options, rid)
    end
  end

  local function change(gate)
    if gate and not changed[gate] then
      changed[gate] = true
      order[#order + 1] = gate
    end
  end

  -- Shows the first job of each changed line if a place is free.
  local function refresh()
    for _, gate in ipairs(order) do
      if string.sub(gate, 1, 1) == 'k' then
        local lanes = redis.call('HGET', KEY.gates, gate)
        if lanes then
          redis.call('HDEL', KEY.gates, gate)
          for lane in string.gmatch(lanes, '%S+') do
            key_lines.signal(lane, NOW_TEXT)
          end
        end
      else
        key_lines.show(gate)
      end
    end
    changed, order = {}, {}
  end

  local batches = new_batches(key_lines, pending, change, refresh)
  local rates = new_rates(key_lines, change, refresh)
  made.batches, made.rates = batches, rates

  -- The entry in KEY.holds for a place that the job keeps as a dead letter.
  function made.kept_when_dead(gate)
    return '!' .. gate
  end

  local function take(rid, held)
    local kept = {}
    for entry in string.gmatch(held, '[^\30]+') do
      local gate = string.gsub(entry, '^!', '')
      if string.sub(gate, 1, 2) == 'b/' then
        batches.starts_after(gate, rid)
      else
        kept[#kept + 1] = entry
        if string.sub(gate, 1, 1) ~= 'r' then
          redis.call('ZADD', KEY.places, '0', key_lines.place_of(gate, rid))
          change(gate)
        end
      end
    end
    if kept[1] then
      redis.call('HSET', KEY.holds, rid, table.concat(kept, '\30'))
    end
  end

  -- Gives back the places of a job without a lease. A dead letter may keep that of its ordering key.
  local function leave(rid, held, waits)
    local kept = nil
    for gate in string.gmatch(held, '[^\30]+') do
      if string.sub(gate, 1, 1) == '!' and not waits and string.sub(redis.call('HGET', KEY.past, rid) or '', 1, 1) == 'd' then
        kept = gate
      elseif string.sub(gate, 1, 1) == 'r' then
        change(pending.not_run[rid] and rates.give_back(gate))
      else
        gate = string.gsub(gate, '^!', '')
        redis.call('ZREM', KEY.places, key_lines.place_of(gate, rid))
        change(gate)
      end
    end
    if kept then
      redis.call('HSET', KEY.holds, rid, kept)
    else
      redis.call('HDEL', KEY.holds, rid)
    end
  end

  -- Puts a waiting job into the line of its key. `place` is where it waits: lane, part (a letter), member and due. One
  -- that has an ordering key, and has run, comes first.
  local function line_up(rid, place, first)
    local gate = made.of(rid)
    if gate then
      first = first and string.sub(gate, 1, 1) ~= 'l'
      redis.call('ZREM', KEY.lines, key_lines.line_of(gate, place, not first))
      redis.call('ZADD', KEY.lines, '0', key_lines.line_of(gate, place, first))
      change(gate)
    end
  end

  -- Whether a job that has run goes before others of its gates.
  local function goes_first(held)
    return string.find('\30' .. held, '\30!?o')
  end

  -- The entries of KEY.open for one part of a lane that are due after `from` and by `to`, as ZRANGEBYSCORE returns those of
  -- a due index. `found` gets the gate of each member, and when it may start.
  function made.open(lane, part, from, to, skip, count, found)
    local start = lane.name .. '\31' .. LETTERS[part]
    local after = from == '-inf' and 0 or tonumber(string.sub(from, 2)) + 1
    local list, suspects = {}, {}
    for _, entry in ipairs(redis.call('ZRANGEBYLEX', KEY.open, '[' .. start .. key_lines.rank(after), '(' .. start .. key_lines.rank(tonumber(to) + 1),
      'LIMIT', digits(skip), digits(count))) do
      local at = tonumber(string.sub(entry, #start + 1, #start + 16))
      local member, gate, due = string.match(entry, '^([%d%.]+)\31(.*)\31(%d+)$', #start + 17)
      if redis.call('ZSCORE', lane[part], member) then
        found[member] = { gate = gate, at = at }
        list[#list + 1], list[#list + 2] = member, at > NOW_MS and digits(at) or due
      else
        suspects[#suspects + 1] = { entry = entry, gate = gate, lane = lane.name, part = LETTERS[part], member = member, due = tonumber(due) }
      end
    end
    -- Damage: these jobs are not in their due index. Their entries must not block the jobs behind them.
    for _, job in ipairs(suspects) do
      redis.call('ZREM', KEY.lines, key_lines.line_of(job.gate, job, true), key_lines.line_of(job.gate, job, false))
      redis.call('ZREM', KEY.open, job.entry)
      change(job.gate)
    end
    refresh()
    return list
  end

  -- When the first job of one part of a lane may start, and when it is due; nil if there is none.
  function made.head(lane, part)
    local start = lane .. '\31' .. LETTERS[part]
    local entry = redis.call('ZRANGEBYLEX', KEY.open, '[' .. start, '(' .. start .. ':', 'LIMIT', '0', '1')[1]
    if entry then
      return tonumber(string.sub(entry, #start + 1, #start + 16)), tonumber(string.match(entry, '\31(%d+)$'))
    end
    return nil
  end

  -- Notes what the staged writes change. Returns a function that brings all gates up to date after them.
  function made.watch()
    for _, key in ipairs({ KEY.lines, KEY.open, KEY.places, KEY.rests }) do
      expect('zset', key)
    end
    expect('hash', KEY.gates)
    expect('hash', KEY.holds)
    for _, command in ipairs({ 'ZSCORE', 'ZRANGEBYLEX', 'ZLEXCOUNT' }) do
      if not redis.acl_check_cmd(command, KEY.lines, unpack(command == 'ZSCORE' and { '0' } or { '0', '0' })) then
        error({ err = 'NOPERM in scripts this user may not run ' .. command })
      end
    end
    local jobs, rids = {}, {}
    local function job_of(rid)
      if not jobs[rid] then
        jobs[rid], rids[#rids + 1] = {}, rid
      end
      return jobs[rid]
    end
    for _, s in ipairs(stages) do
      local lane, part = string.match(s.key, 'due:([^:]+:[^:]+%.%-):([hnls])$')
      local function waited(member)
        local rid = member_parse(member)
        local due = rid and redis.call('ZSCORE', s.key, member)
        if due then
          local job = job_of(rid)
          job.gate = job.gate or made.of(rid)
          job.was = { lane = lane, part = part, member = member, due = tonumber(due) }
        end
        return rid
      end
      if lane then
        for _, member in ipairs(s.del) do
          waited(member)
        end
        for i = 1, #s.set, 2 do
          local rid = waited(s.set[i + 1])
          if rid then
            job_of(rid).now = { lane = lane, part = part, member = s.set[i + 1], due = tonumber(s.set[i]) }
          end
        end
      end
    end
    for _, key in ipairs({ KEY.running, KEY.jobs }) do
      for _, rid in ipairs(staged[key] and staged[key].del or {}) do
        job_of(rid)
      end
    end
    for rid in pairs(pending.taking) do
      job_of(rid)
    end
    local holds, records = hmget(KEY.holds, rids), staged[KEY.jobs] and staged[KEY.jobs].set or {}
    -- Whatever ends a job writes its past, or removes its record.
    local written, batch_names = {}, {}
    if redis.call('HLEN', KEY.members) > 0 then
      for i = 1, #(staged[KEY.past] and staged[KEY.past].set or {}), 2 do
        written[#written + 1] = staged[KEY.past].set[i]
      end
      for _, rid in ipairs(staged[KEY.jobs] and staged[KEY.jobs].del or {}) do
        written[#written + 1] = rid
      end
      batch_names = hmget(KEY.members, written)
    end
    return function()
      batches.join(records)
      for i, rid in ipairs(written) do
        if batch_names[i] then
          batches.leave(rid, batch_names[i])
        end
      end
      for i, rid in ipairs(rids) do
        local job, held, first = jobs[rid], holds[i], false
        if job.was and job.gate then
          first = redis.call('ZREM', KEY.lines, key_lines.line_of(job.gate, job.was, true)) == 1
          redis.call('ZREM', KEY.lines, key_lines.line_of(job.gate, job.was, false))
          change(job.gate)
        end
        if held and redis.call('HEXISTS', KEY.running, rid) == 0 then
          first = first or (job.now and goes_first(held) and marks_of(redis.call('HGET', KEY.past, rid)).ran) and true or false
          leave(rid, held, job.now)
        end
        if pending.moving_in[rid] then
          first = pending.moving_in[rid].is_first and marks_of(redis.call('HGET', KEY.past, rid)).ran and true or false
        end
        if pending.taking[rid] then
          take(rid, pending.taking[rid])
        end
        if job.now then
          line_up(rid, job.now, first)
        end
      end
      batches.end_started()
      rates.count_starts()
      refresh()
      pending.taking, pending.ending, pending.not_run = {}, {}, {}
    end
  end

  -- Repairs the gates of a job without a lease: gives back its places, and lines it up if it waits. `job` is what job_load returns.
  function made.mend(rid, job)
    local held = redis.call('HGET', KEY.holds, rid) or ''
    local waits = job and job.letter == 'w' and string.sub(job.kind, -2) == KEYED
    if waits then
      local place = { lane = job.queue .. ':' .. job.kind, part = LETTERS[job.part], member = job.member, due = job.due }
      line_up(rid, place, goes_first(held) and marks_of(redis.call('HGET', KEY.past, rid)).ran and true or false)
    end
    leave(rid, held, waits)
    refresh()
  end

  -- Whether a waiting job may start now as far as its key goes; and the job that goes before it, if there is one.
  function made.standing(rid)
    local gate = made.of(rid)
    local entry = gate and redis.call('HGET', KEY.gates, gate)
    if not entry or entry == '' then
      local place = gate and redis.call('ZRANGEBYLEX', KEY.places, '[' .. gate .. '\31', '(' .. gate .. ' ', 'LIMIT', '0', '1')[1]
      return not place, place and string.sub(place, #gate + 2)
    end
    local first, more = nil, redis.call('HGET', KEY.gates, 'm' .. gate) or ''
    for at, member in string.gmatch('\30' .. entry .. '\30' .. more, '\30[^\31]*\31%a(' .. string.rep('%d', 16) .. ')([%d%.]+)') do
      if member_parse(member) == rid then
        return tonumber(at) <= NOW_MS
      end
      first = first or member_parse(member)
    end
    return false, first
  end

  -- How many keys have a job in a part of a lane that may start by a time, in ms.
  function made.count(lane, part, to)
    local start = lane .. '\31' .. LETTERS[part]
    return redis.call('ZLEXCOUNT', KEY.open, '[' .. start, '(' .. start .. key_lines.rank(to + 1))
  end

  -- Whether a waiting job is in the line of its key.
  function made.is_lined_up(rid, lane, part, member, due)
    local gate, place = made.of(rid), { lane = lane, part = LETTERS[part], member = member, due = due }
    return gate and (redis.call('ZSCORE', KEY.lines, key_lines.line_of(gate, place, true))
      or redis.call('ZSCORE', KEY.lines, key_lines.line_of(gate, place, false)))
  end

  -- Whether a job that has not ended goes before all others of its ordering key. `job` is what job_load returns.
  function made.is_first(job)
    local place = { lane = job.queue .. ':' .. job.kind, part = LETTERS[job.part], member = job.member, due = job.due }
    return goes_first(redis.call('HGET', KEY.holds, job.rid) or '') or redis.call('ZSCORE', KEY.lines, key_lines.line_of(made.of(job.rid), place, true))
  end

  gates_made = made
  return made
end

-- Called by `write_stages` before its writes. Returns what is to be called after them, if any gate may change. Jobs without a
-- key cost no more than a look at the names of the indexes, and whether any job has a place.
local function watch_gates()
  local concerned = next(pending.taking)
  for _, s in ipairs(stages) do
    concerned = concerned or (s.type == 'zset' and string.sub(s.key, -4, -2) == '.-:')
  end
  local leases, records, pasts = staged[KEY.running], staged[KEY.jobs], staged[KEY.past]
  if not concerned and ((leases and leases.del[1]) or (records and records.del[1]) or (pasts and pasts.set[1])) then
    local held, members = redis.pcall('HLEN', KEY.holds), redis.pcall('HLEN', KEY.members)
    concerned = (type(held) == 'number' and held > 0) or (type(members) == 'number' and members > 0)
  end
  for i = 2, concerned and 0 or #(records and records.set or {}), 2 do
    concerned = concerned or string.find(string.sub(records.set[i], 1, 6000), '"hourhand.batch"', 1, true)
  end
  return concerned and gates().watch()
end
