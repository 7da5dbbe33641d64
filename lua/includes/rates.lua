-- The part of gates.lua for rates. A rate allows one start each `interval` microseconds, and up to `burst` at once after a
-- rest. KEY.rests has for each gate the time at which it has rested from all its starts.
--- @include clock

-- `change(gate)` notes a changed gate, and `refresh()` brings those up to date.
local function new_rates(key_lines, change, refresh)
  local rates = {}

  -- The times that this script will write to KEY.rests, by gate.
  local drawn = {}

  local function rest_until(gate, time)
    redis.call('ZADD', KEY.rests, string.format('%.0f', time), gate)
  end

  -- When a gate has rested from its starts. A time too far ahead is from another rate, or from before the clock was set
  -- back: it is cut for good.
  local function rested(gate, interval, burst)
    local now, known = tonumber(NOW_US), tonumber(redis.call('ZSCORE', KEY.rests, gate) or '0')
    if known > now + burst * interval then
      known = now + burst * interval
      rest_until(gate, known)
    end
    return math.max(known, now)
  end

  -- From when on a rate allows the next start.
  function rates.next_start(gate, interval, burst)
    return rested(gate, interval, burst) - (burst - 1) * interval
  end

  -- Stages a start. Returns its entry for KEY.holds, which has the time at which the rate has earned it back.
  function rates.draw(gate, interval, burst)
    drawn[gate] = (drawn[gate] or rested(gate, interval, burst)) + interval
    return string.format('r%.0f %.0f %s', drawn[gate], interval, gate)
  end

  -- Gives a start back by its entry, unless the rate has earned it back already. Returns the gate if it did.
  function rates.give_back(entry)
    local earned, interval, gate = string.match(entry, '^r(%d+) (%d+) (.*)$')
    local known = gate and tonumber(earned) > tonumber(NOW_US) and tonumber(redis.call('ZSCORE', KEY.rests, gate) or '')
    if known and known - interval > tonumber(NOW_US) then
      rest_until(gate, known - interval)
    elseif known then
      -- A gate that has rested leaves its job the place of its due time.
      redis.call('ZREM', KEY.rests, gate)
    end
    return known and gate
  end

  -- Forgets up to `most` gates that have rested, and batches that have long been idle.
  function rates.sweep(most)
    for _, gate in ipairs(redis.call('ZRANGEBYSCORE', KEY.rests, '-inf', NOW_US, 'LIMIT', '0', digits(most))) do
      redis.call('ZREM', KEY.rests, gate)
      if string.sub(gate, 1, 2) == 'b/' and key_lines.is_idle(gate) then
        key_lines.forget_batch(gate)
      end
    end
  end

  function rates.count_starts()
    for gate, time in pairs(drawn) do
      rest_until(gate, time)
    end
    if next(drawn) then
      rates.sweep(10)
    end
    drawn = {}
  end

  -- Brings the keys of a lane up to date with other limits, where jobs have a lease or have started lately.
  function rates.limits_changed(lane, interval, burst)
    local start = 'l' .. lane .. '/'
    for _, place in ipairs(redis.call('ZRANGEBYLEX', KEY.places, '[' .. start, '(l' .. lane .. '0', 'LIMIT', 0, 10000)) do
      change(string.match(place, '^(.*)\31'))
    end
    for _, gate in ipairs(redis.call('ZRANGEBYSCORE', KEY.rests, NOW_US, '+inf', 'LIMIT', 0, 10000)) do
      if string.sub(gate, 1, #start) == start then
        if interval then
          rested(gate, interval, burst)
        end
        change(gate)
      end
    end
    refresh()
  end

  return rates
end
