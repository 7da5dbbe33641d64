-- Turns the selected entries of a claim into leases.
--- @include stage
--- @include member
--- @include leased

-- Returns the record ids of the first entries whose records fit into `bytes_max`. That of a malformed member is ''.
local function records_that_fit(slices, bytes_max)
  local rids = {}
  local count = 0
  for n = 1, #slices do
    local slice = slices[n]
    for i = slice.from, slice.to do
      local member = slice.found[2 * i - 1]
      count = count + 1
      rids[count] = #member == 14 and member or member_parse(member) or ''
    end
  end
  if count == 1 or count * tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0') <= bytes_max then
    return rids
  end

  local bytes = 0
  for n, rid in ipairs(rids) do
    bytes = bytes + redis.call('HSTRLEN', KEY.jobs, rid)
    if bytes > bytes_max and n > 1 then
      return { unpack(rids, 1, n - 1) }
    end
  end
  return rids
end

-- Stages a lease for each selected job, and the removal of its entry. Appends its record id, record and lease to `reply`, and
-- counts it in `lane.claimed`. Returns the number of leases. `keyed_lanes` and `limits` are only used for lanes that have such.
local function lease_slices(request, slices, indexes, keyed_lanes, limits, lazy_functions, reply)
  local rids = records_that_fit(slices, request.bytes_max)
  local records = hmget(KEY.jobs, rids)

  -- Every job goes through the loop, so it appends to the stage without `hset`.
  local running = stage(KEY.running, 'hash').set
  local session, first_token, find = request.session, request.first_token, string.find
  local reply_length = #reply
  local entries = 0
  local claimed = 0
  local valid_due = nil

  for n = 1, #slices do
    local slice = slices[n]
    local source, part, found, is_head = slice.lane, slice.part, slice.found, slice.is_head
    local count = math.min(slice.to - slice.from + 1, #rids - entries)

    -- The first entries of an index are removed by rank, which is cheaper.
    if is_head and count > 0 then
      local index = stage(source[part], 'zset')
      index.first = (index.first or 0) + count
    end

    for i = slice.from, slice.from + count - 1 do
      entries = entries + 1
      local rid, record, member, due = rids[entries], records[entries], found[2 * i - 1], found[2 * i]
      local lane = source.with_keys and keyed_lanes.opened[member] and source.with_keys or source
      if not is_head then
        zrem(lane[part], member)
      end

      if due ~= valid_due and tonumber(due) > 0 then
        valid_due = due
      end
      local is_well_formed = rid ~= '' and due == valid_due
      local lease = is_well_formed and lease_text(session, first_token + claimed, lane, part, rid, member, due, record)

      if not lease then
        indexes.set_aside(is_well_formed and KEY.orphans or KEY.malformed, lane, member, due)
      elseif not (find(record, '"hourhand.follows"', 1, true) and lazy_functions().postpone(lane[part], rid, record, request.look_ahead_ms)) then
        running[2 * claimed + 1] = rid
        running[2 * claimed + 2] = lease
        if lane.is_keyed or lane.limits then
          limits.pass_gates(lane, rid, member, record)
        end

        reply[reply_length + 1] = rid
        reply[reply_length + 2] = record
        reply[reply_length + 3] = lease
        reply_length = reply_length + 3

        lane.claimed = lane.claimed + 1
        claimed = claimed + 1
      end
    end
  end
  return claimed
end
