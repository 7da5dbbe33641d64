-- Turns the selected entries of a claim into leases.
--- @include stage
--- @include member
--- @include leased
--- @include claim/postponing

-- Returns the record ids of the first entries whose records fit into `bytes_max`, and those entries.
-- Malformed entries go to KEY.malformed.
local function records_that_fit(entries, indexes, bytes_max)
  local record_max = tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0')
  local bounded = #entries * record_max > bytes_max

  local rids = {}
  local fitting = {}
  local bytes = 0
  for n = 1, #entries do
    local entry = entries[n]
    local member = entry.member
    local rid = #member == 14 and member or member_parse(member)
    -- A positive number begins with a digit from 1 on, or is small.
    if not rid or (string.byte(entry.due) <= 48 and tonumber(entry.due) <= 0) then
      indexes.set_aside(KEY.malformed, entry.lane, entry.part, member, entry.due)
    else
      bytes = bytes + (bounded and redis.call('HSTRLEN', KEY.jobs, rid) or 0)
      if bytes > bytes_max and #rids > 0 then
        break
      end
      local k = #rids + 1
      rids[k] = rid
      fitting[k] = entry
    end
  end
  return rids, fitting
end

-- Stages a lease for each selected job, and the removal of its entry. Appends its record id, record and lease to `reply`, and
-- counts it in `lane.claimed`. Returns the number of leases. `limits` is only used for lanes with keys or limits.
local function lease_selected(request, selection, indexes, limits, reply)
  local rids, fitting = records_that_fit(selection.entries, indexes, request.bytes_max)
  local records = hmget(KEY.jobs, rids)

  -- Every job goes through the loop, so it appends to the stage without `hset`.
  local running = stage(KEY.running, 'hash').set
  local running_length = #running
  local reply_length = #reply
  local claimed = 0

  for k = 1, #rids do
    local rid = rids[k]
    local record = records[k]
    local entry = fitting[k]
    local lane = entry.lane
    local part = entry.part
    local member = entry.member
    local due = entry.due

    local lease = lease_text(request.session, request.first_token + claimed, lane, part, rid, member, due, record)
    if not lease then
      indexes.set_aside(KEY.orphans, lane, part, member, due)
    elseif string.find(record, '"hourhand.follows"', 1, true) and postpone(lane[part], rid, record, request.look_ahead_ms) then
      indexes.remove(lane[part], member)
    else
      indexes.remove(lane[part], member)
      running[running_length + 1] = rid
      running[running_length + 2] = lease
      running_length = running_length + 2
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

  indexes.stage_removals(selection.first_of)
  return claimed
end
