-- The limits over all runners in a claim: how many jobs of a kind or a key run at once, and how fast they start.
--- @include clock
--- @include metadata
--- @include holders
--- @include gates

-- `keyed_lanes` is only used for lanes with keys.
local function new_claim_limits(keyed_lanes)
  local limits = {}

  -- Notes the limits of each key, for the scripts that end jobs.
  local function note_limits(lane)
    local NONE = '- - 1'

    local field = 'c' .. lane.name
    local wanted = string.match(lane.limits or '', '^ %S+ %S+ %S+ (%S+ %S+ %S+)') or NONE
    if (redis.call('HGET', KEY.gates, field) or NONE) == wanted then
      return
    end

    if wanted == NONE then
      redis.call('HDEL', KEY.gates, field)
    else
      redis.call('HSET', KEY.gates, field, wanted)
    end
    local interval, burst = string.match(wanted, '(%S+) (%S+)$')
    gates().rates.limits_changed(lane.name, tonumber(interval), tonumber(burst))
  end

  -- Adds the limits of a kind to its group, and lowers the group's room to the number of jobs that may start now.
  local function read_limits(group, lane)
    local most, interval, burst, key_interval, key_burst, keeps = string.match(lane.limits, '^ (%S+) (%S+) (%S+) %S+ (%S+) (%S+) (%S+)$')
    group.gate = 'k' .. lane.serves
    group.most = tonumber(most)
    group.interval = tonumber(interval)
    group.burst = tonumber(burst)
    group.key_limits = { interval = tonumber(key_interval), burst = tonumber(key_burst), dead_keeps_key = keeps == '1' }

    if group.most then
      local free_places = math.max(group.most - gates().taken(group.gate), 0)
      group.room = math.min(group.room or math.huge, free_places)
    end

    if group.interval then
      local late = tonumber(NOW_US) - gates().rates.next_start(group.gate, group.interval, group.burst)
      local starts = late < 0 and 0 or math.floor(late / group.interval) + 1
      group.room = math.min(group.room or math.huge, starts)
      -- With a rate, jobs start when they are claimed.
      group.may_prefetch = false
    end
  end

  -- Call this before entries are selected. It stores the limits of keys, and restricts the groups by those of their kinds.
  function limits.restrict(request, groups)
    -- Also in a paused queue. A claim that only looks need not know the limits.
    if request.due_max + request.ahead_max > 0 then
      for _, lane in ipairs(request.lanes) do
        if lane.is_keyed then
          note_limits(lane)
        end
      end
    end

    for _, group in ipairs(groups) do
      local lane = group.first_lane
      if lane.limits then
        read_limits(group, lane)
      end
    end
  end

  local function will_not_start(rid, record)
    local can_expire = record_value(record, 'hourhand.deadline') or record_value(record, 'hourhand.expires_in')
    return can_expire and has_expired(stored(rid, record))
  end

  -- Notes the places of a claimed job for the gates, and its start for the rates. One that has expired only holds its key until
  -- it is settled.
  function limits.pass_gates(lane, rid, member, record)
    local group = lane.group
    local expired = lane.limits and will_not_start(rid, record)
    local held = {}

    if group.most and not expired then
      held[1] = group.gate
    end
    if group.interval and not expired then
      held[#held + 1] = gates().rates.draw(group.gate, group.interval, group.burst)
    end

    if lane.is_keyed then
      local gate = keyed_lanes.opened[member].gate
      local letter = string.sub(gate, 1, 1)
      local key_limits = group.key_limits or {}
      held[#held + 1] = key_limits.dead_keeps_key and letter == 'o' and gates().kept_when_dead(gate) or gate
      if key_limits.interval and letter == 'l' and gate ~= gates().own(lane.name, rid) and not expired then
        held[#held + 1] = gates().rates.draw(gate, key_limits.interval, key_limits.burst)
      end
    end

    if held[1] then
      pending.taking[rid] = table.concat(held, '\30')
    end
  end

  -- The lane gets a signal when a place or a start of the gate comes back.
  local function note_waiting_lane(gate, lane)
    local NAMES_BYTES_MAX = 8000

    local names = redis.call('HGET', KEY.gates, gate) or ''
    if not string.find(' ' .. names .. ' ', ' ' .. lane.name .. ' ', 1, true) and #names < NAMES_BYTES_MAX then
      redis.call('HSET', KEY.gates, gate, names .. ' ' .. lane.name)
    end
  end

  -- When a lane whose kind has reached a limit may go on, in ms. A free place is signalled, so a look each second is enough.
  function limits.held_back(lane)
    local LOOK_MS = 1000

    local group = lane.group
    local is_full = group.most and gates().taken(group.gate) >= group.most
    local until_ms = is_full and NOW_MS + LOOK_MS or 0
    if group.interval then
      local next_start_us = gates().rates.next_start(group.gate, group.interval, group.burst)
      until_ms = math.max(until_ms, math.ceil(next_start_us / 1000))
    end

    if until_ms > NOW_MS + 1 then
      note_waiting_lane(group.gate, lane)
    end
    return until_ms
  end

  return limits
end
