-- The lines of keys and batches: the part of gates.lua that an enqueue needs too.
--- @include clock
--- @include metadata
--- @include record_text

local function new_key_lines()
  -- Tells runners that a job of a lane may start before all others that they know. A user without permission for the channel may
  -- enqueue all the same: written jobs must not look like a failure (rule 7).
  local function signal(lane, due)
    redis.pcall('PUBLISH', KEY.wake, 'due ' .. lane .. ' ' .. due)
  end

  -- A time in milliseconds as 16 digits, which sort like the numbers.
  local function rank(ms)
    return string.format('%016.0f', ms)
  end

  -- The gate of a job with a key, by its queue, its lane and the JSON text of its metadata.
  local function gate_in(queue, lane, meta)
    -- Most jobs have no key, and decoding is slow.
    if not (meta and (string.find(meta, '_key', 1, true) or string.find(meta, 'after_batch', 1, true))) then
      return nil
    end

    local ok, pairs_of = pcall(cjson.decode, meta)
    for _, pair in ipairs(ok and type(pairs_of) == 'table' and pairs_of or {}) do
      if pair[1] == 'hourhand.ordering_key' then
        return 'o' .. queue .. '/' .. pair[2]
      elseif pair[1] == 'hourhand.limit_key' then
        return 'l' .. lane .. '/' .. pair[2]
      elseif pair[1] == 'hourhand.after_batch' then
        return 'b/' .. pair[2]
      end
    end
  end

  -- The gate of a job that waits for no other one. No limits of keys apply to it.
  local function own_gate(lane, rid)
    return 'l' .. lane .. '/~' .. rid
  end

  -- The gate of a job in a lane for keys, by the options of its record. One that comes after a batch gets a gate of its own
  -- once that batch has ended: then it has the option `b`. So does a job without a key.
  local function gate_of(queue, lane, options, rid)
    local gate = gate_in(queue, lane, meta_in(options))
    if not gate or (string.sub(gate, 1, 2) == 'b/' and string.sub(options, -2) == '\30b') then
      return own_gate(lane, rid)
    end
    return gate
  end

  -- The entry in KEY.places of a job that has a place in a gate.
  local function place_of(gate, rid)
    return gate .. '\31' .. rid
  end

  -- How many places of a gate are taken. Those of a batch are its jobs that have not ended.
  local function taken(gate)
    return redis.call('ZLEXCOUNT', KEY.places, '[' .. gate .. '\31', '(' .. gate .. ' ')
  end

  -- lua/README.md describes the record and the counters of a batch.
  local BATCH_KEPT_MS, LAST_JOBS_SHOWN = 43200000, 100

  -- How many jobs of an open batch have completed, died, and been cancelled.
  local function batch_numbers(gate)
    local numbers = redis.call('HMGET', KEY.gates, 'nc' .. gate, 'nd' .. gate, 'nx' .. gate)
    return { tonumber(numbers[1] or '0'), tonumber(numbers[2] or '0'), tonumber(numbers[3] or '0') }
  end

  local function batch_state(gate)
    return string.match(redis.call('HGET', KEY.gates, 'r' .. gate) or '', '^(%a) (%d+)')
  end

  local function note_batch(gate, state, numbers)
    redis.call('HSET', KEY.gates, 'r' .. gate, state .. ' ' .. NOW_TEXT .. ' ' .. table.concat(numbers or { 0, 0, 0 }, ' '))
    redis.call('ZADD', KEY.rests, digits(NOW_MS + BATCH_KEPT_MS) .. '000', gate)
  end

  local function forget_batch(gate)
    redis.call('HDEL', KEY.gates, 'nc' .. gate, 'nd' .. gate, 'nx' .. gate, 'r' .. gate)
    redis.call('ZREM', KEY.rests, gate)
  end

  -- Whether a batch has no open member and no last job.
  local function is_idle(gate)
    return taken(gate) == 0 and redis.call('HEXISTS', KEY.gates, gate) == 0
  end

  -- The gates of the batches that this script has seen in use.
  local has_joined = {}

  -- Adds a job to a batch; `show` must follow. A batch that is given up, or has long been idle, makes way for a new one.
  local function join_batch(rid, batch)
    local gate = 'b/' .. batch
    if not has_joined[gate] then
      local state, changed = batch_state(gate)
      if state and (state == 'g' or changed + BATCH_KEPT_MS <= NOW_MS) and is_idle(gate) then
        forget_batch(gate)
      end
      has_joined[gate] = true
    end
    redis.call('HSET', KEY.members, rid, batch)
    redis.call('ZADD', KEY.places, '0', place_of(gate, rid))
    return gate
  end

  -- Writes the numbers of a batch into the record of a job that comes after it, and adds `option`. A job that has numbers
  -- from another store keeps them while the batch has none.
  local function tell_numbers(gate, rid, option)
    local numbers, record = batch_numbers(gate), redis.call('HGET', KEY.jobs, rid) or ''
    local options, payload = string.match(record, '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31%w+\31%w*\31([^\31]*)\31(.*)$')
    local all = numbers[1] + numbers[2] + numbers[3]
    if payload == '' or all > 0 then
      payload = string.format('{"batch":%s,"jobs":%d,"completed":%d,"dead":%d,"cancelled":%d}',
        cjson.encode(string.sub(gate, 3)), all, unpack(numbers))
    end
    if options then
      record = record_changed(record, { options = options .. option, payload = payload })
      redis.call('HSET', KEY.jobs, rid, record)
      note_record_bytes(#record)
    end
  end

  -- The first entries of a gate in KEY.lines; all for the count '-1'.
  local function lines_of(gate, count)
    return redis.call('ZRANGEBYLEX', KEY.lines, '[' .. gate .. '\31', '(' .. gate .. ' ', 'LIMIT', '0', count)
  end

  -- The record id in an entry of KEY.lines.
  local function rid_in(gate, line)
    local member = string.match(line, '^[%d%.]+', #gate + 18)
    return #member == 14 and member or string.sub(member, 15, 28)
  end

  -- The entry in KEY.lines of a waiting job. With `first`, it comes first whatever is due.
  local function line_of(gate, job, first)
    return gate .. '\31' .. rank(first and 0 or job.due) .. job.member .. '\31' .. job.lane .. '\31' .. job.part .. '\31' .. digits(job.due)
  end

  -- The entry in KEY.open of a job in KEY.lines. A rate (the time between two
  -- starts, and how many may come at once) may let it start later than it is due.
  local function open_entry(gate, line, interval, burst)
    local member, lane, part, due = string.match(line, '^([%d%.]+)\31([^\31]*)\31(%a)\31(%d+)$', #gate + 18)
    local rested = interval and tonumber(redis.call('ZSCORE', KEY.rests, gate) or '')
    if rested and rested > (NOW_MS + 1) * 1000 + burst * interval then
      -- It is from before the clock was set back.
      rested = (NOW_MS + 1) * 1000 + burst * interval
      redis.call('ZADD', KEY.rests, string.format('%.0f', rested), gate)
    end
    local start = rested and math.ceil((rested - (burst - 1) * interval) / 1000) or 0
    return lane .. '\31' .. part .. rank(math.max(tonumber(due), start)) .. member .. '\31' .. gate .. '\31' .. due
  end

  local function set_or_remove(field, value)
    if value then
      redis.call('HSET', KEY.gates, field, value)
    else
      redis.call('HDEL', KEY.gates, field)
    end
  end

  -- Shows the first job of a line in KEY.open if its gate has a free place, and tells runners. KEY.gates has the limits of limit
  -- keys; an ordering key lets one job through. A batch shows all its last jobs once it has no open member.
  local function show(gate)
    local lane = string.match(gate, '^l([^/]*)')
    local most, interval, burst = string.match(lane and redis.call('HGET', KEY.gates, 'c' .. lane) or '', '^(%S+) (%S+) (%S+)$')
    most = lane and (tonumber(most or '') or math.huge) or 1
    local shown, lines, entries = redis.call('HGET', KEY.gates, gate), lines_of(gate, '1'), {}
    local of_batch = string.sub(gate, 1, 2) == 'b/'
    if lines[1] and taken(gate) < most then
      for i, line in ipairs(of_batch and lines_of(gate, digits(LAST_JOBS_SHOWN)) or lines) do
        entries[i] = open_entry(gate, line, tonumber(interval or ''), tonumber(burst or ''))
        if of_batch then
          tell_numbers(gate, rid_in(gate, line), '')
        end
      end
    end
    if of_batch then
      local state = batch_state(gate)
      if state ~= 'e' or lines[1] or taken(gate) > 0 then
        note_batch(gate, not lines[1] and (state == 'g' or (shown and state ~= 'e')) and 'g' or 'o')
      end
    end
    -- The gate's own field has the first entry. The others are in the field `m<gate>`.
    local wanted, more = lines[1] and (entries[1] or '') or false, entries[2] and table.concat(entries, '\30', 2) or false
    local shown_more = of_batch and redis.call('HGET', KEY.gates, 'm' .. gate)
    if wanted == shown and more == shown_more then
      return
    end
    for entry in string.gmatch((shown or '') .. '\30' .. (shown_more or ''), '[^\30]+') do
      redis.call('ZREM', KEY.open, entry)
    end
    set_or_remove(gate, wanted)
    if more or shown_more then
      set_or_remove('m' .. gate, more)
    end
    for _, entry in ipairs(entries) do
      redis.call('ZADD', KEY.open, '0', entry)
      local start, of_lane, at = string.match(entry, '^(([^\31]*)\31%a)(%d+)')
      if redis.call('ZRANGEBYLEX', KEY.open, '[' .. start, '+', 'LIMIT', '0', '1')[1] == entry then
        signal(of_lane, digits(tonumber(string.sub(at, 1, 16))))
      end
    end
  end

  return {
    signal = signal,
    rank = rank,
    gate_in = gate_in,
    own_gate = own_gate,
    gate_of = gate_of,
    place_of = place_of,
    taken = taken,
    batch_numbers = batch_numbers,
    batch_state = batch_state,
    note_batch = note_batch,
    forget_batch = forget_batch,
    is_idle = is_idle,
    join_batch = join_batch,
    tell_numbers = tell_numbers,
    lines_of = lines_of,
    rid_in = rid_in,
    line_of = line_of,
    show = show,
    has_joined = has_joined,
  }
end
