-- The limits of retention in number and bytes.
--- @include stage
--- @include ids
--- @include attached
--- @include done

-- Stages what the limits remove. `finished` has what the script has added to each finished index (see finish.lua).
local function trim_finished(finished)
  -- How many dead letters at each end of an index a limit looks at, if some may hold their keys.
  local SPARED_MAX = 500

  -- Whether an age is longer than the one before it; -1 has no end. While ages only grow, the oldest jobs expire first, and
  -- prune needs no sweep.
  local function is_longer(age, before)
    return age ~= 'm' and before >= 0 and (age < 0 or age > before)
  end

  -- Notes how long the jobs of a finished index are kept.
  local function note_age(batch)
    local age = redis.call('HGET', KEY.sizes, batch.name .. AGES)
    if age ~= 'm' and age ~= tostring(batch.age) then
      hset(KEY.sizes, batch.name .. AGES, (not age or is_longer(batch.age, tonumber(age))) and tostring(batch.age) or 'm')
    end
  end

  -- The oldest entries of an index of dead letters that are not spared, up to `most`. It skips the middle of a long index, so
  -- that many spared ones at its start neither slow the step down nor protect the others.
  local function not_spared(index, most)
    local members, last = {}, math.max(index.count - SPARED_MAX, SPARED_MAX)
    for _, from in ipairs({ 0, last }) do
      for _, member in ipairs(redis.call('ZRANGE', index.key, from, from + SPARED_MAX - 1)) do
        if not is_spared(index.lane, 'd', string.match(member, '^%d+')) then
          members[#members + 1] = member
        end
        if #members >= most then
          return members
        end
      end
    end
    return members
  end

  -- The finished indexes to which the limits of a batch apply together: its own, and that of its lane's twin if it has jobs.
  local function limited_indexes(batch)
    local indexes = {}
    for _, lane in ipairs({ batch.lane, batch.lane.twin }) do
      local key, name = lane[DONE[batch.state]], lane.done .. ':' .. batch.state
      local bytes = tonumber(redis.call('HGET', KEY.sizes, name) or '') or 0
      local count = (lane == batch.lane or bytes > 0) and redis.pcall('ZCARD', key)
      if type(count) == 'number' then
        indexes[#indexes + 1] = { lane = lane, key = key, name = name, count = count, bytes = bytes, gone = 0, freed = 0 }
      end
    end
    return indexes[1], indexes[2]
  end

  -- Of two indexes, the one whose next entry is older.
  local function with_older(one, other)
    local first, second = one.members[one.gone + 1], other.members[other.gone + 1]
    if not first or not second then
      return first and one or other
    end
    local ahead = redis.call('ZSCORE', other.key, second) - redis.call('ZSCORE', one.key, first)
    return (ahead > 0 or (ahead == 0 and first < second)) and one or other
  end

  -- Stages the removal of the oldest jobs over the limits of a kind. So that a settle stays cheap, it removes at most twice
  -- what was added, a few more, and as many jobs of average size as the bytes are over their limit.
  local function trim_done(batch)
    local policy, state = batch.policy, batch.state
    local own, twin = limited_indexes(batch)
    local count, bytes, added = own.count, own.bytes, batch.added
    if twin then
      count, bytes = count + twin.count, bytes + twin.bytes
      if finished[twin.key] then
        added, finished[twin.key].is_trimmed = added + finished[twin.key].added, true
      end
    end
    local over, bytes_max = policy.count and count - policy.count or 0, policy.bytes or math.huge
    if over <= 0 and bytes <= bytes_max then
      return
    end
    local most = 2 * added + 10
    most = bytes <= bytes_max and math.min(most, over) or most + math.floor((bytes - bytes_max) * count / bytes)
    most = math.min(most, CHUNK)
    for _, index in ipairs({ own, twin }) do
      index.has_gaps = may_hold_keys(index.lane, state)
      index.members = index.has_gaps and not_spared(index, most) or redis.call('ZRANGE', index.key, 0, most - 1)
    end
    local jobs, pasts, match, rids = stage(KEY.jobs, 'hash').del, stage(KEY.past, 'hash').del, string.match, {}
    for _ = 1, most do
      local index = twin and with_older(own, twin) or own
      local lane, member = index.lane, index.members[index.gone + 1]
      if not member or (over <= 0 and bytes <= bytes_max) then
        break
      end
      if index.has_gaps then
        zrem(index.key, member)
      end
      local rid, size, rest = match(member, '^(%d+):(%d+):%d+(:?)')
      size = tonumber(size) or 0
      bytes, over, index.freed, index.gone = bytes - size, over - 1, index.freed + size, index.gone + 1
      if rid then
        jobs[#jobs + 1], pasts[#pasts + 1], rids[#rids + 1] = rid, rid, rid
        if state == 'd' then
          batch.dropped = batch.dropped + 1
        end
      end
      if rest == ':' then
        local entry = done_parse(member)
        batch.ids = batch.ids + drop_id(lane.queue, entry.id, rid, state, entry.due or '0', entry.forget or '0')
      end
    end
    each_attached(rids, drop_attached)
    batch.removed = #rids
    for _, index in ipairs({ own, twin }) do
      if index.gone > 0 then
        -- Without gaps, only the oldest entries leave the index in this step.
        stage(index.key, 'zset').first = not index.has_gaps and index.gone or nil
        hincr(KEY.sizes, index.name, -index.freed)
      end
    end
    count_dropped(batch)
  end

  for _, batch in pairs(finished) do
    if batch.added > 0 then
      note_age(batch)
    end
    if batch.added > 0 and not batch.is_trimmed then
      trim_done(batch)
    end
  end
end
