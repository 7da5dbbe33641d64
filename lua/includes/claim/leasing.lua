-- Turns the selected entries of a claim into leases.
--- @include stage
--- @include member
--- @include leased
--- @include claim/postponing

-- Returns the record ids of the first entries whose records fit into `bytes_max`, and their places in the selection.
-- Malformed entries go to the dirt.
local function records_that_fit(selection, indexes, bytes_max)
  local members = selection.members
  local dues = selection.dues
  local record_max = tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0')
  local bounded = #members * record_max > bytes_max

  local rids = {}
  local places = {}
  local bytes = 0
  for n = 1, #members do
    local member = members[n]
    local rid = #member == 14 and member or member_parse(member)
    -- A positive number begins with a digit from 1 on, or is small.
    if not rid or (string.byte(dues[n]) <= 48 and tonumber(dues[n]) <= 0) then
      indexes.set_aside(KEY.dirt, selection.lanes[n], selection.parts[n], member, dues[n])
    else
      bytes = bytes + (bounded and redis.call('HSTRLEN', KEY.jobs, rid) or 0)
      if bytes > bytes_max and #rids > 0 then
        break
      end
      local k = #rids + 1
      rids[k] = rid
      places[k] = n
    end
  end
  return rids, places
end

-- Stages a lease for each selected job, and the removal of its entry. Appends its record id, record and lease to `reply`, and
-- counts it in `lane.claimed`. Returns the number of leases. `limits` is only used for lanes with keys or limits.
local function lease_selected(request, selection, indexes, limits, reply)
  local rids, places = records_that_fit(selection, indexes, request.bytes_max)
  local records = hmget(KEY.jobs, rids)

  -- Every job goes through the loop, so it appends to the stage without `hset`.
  local running = stage(KEY.running, 'hash').set
  local running_length = #running
  local reply_length = #reply
  local claimed = 0

  for k = 1, #rids do
    local rid = rids[k]
    local record = records[k]
    local n = places[k]
    local lane = selection.lanes[n]
    local part = selection.parts[n]
    local member = selection.members[n]
    local due = selection.dues[n]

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
