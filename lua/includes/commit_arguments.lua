-- Reads the arguments of commit.lua, which lists them.
--- @include clock
--- @include limits
--- @include fail
--- @include base36
--- @include lanes
--- @include finish
--- @include commit_state

-- Returns { once_seconds, lanes, lanes_by_name, places, buckets, completions }. The places are the lanes of the new jobs.
local function commit_read(arguments)
  local once_seconds = arguments.text()
  local lanes, lanes_by_name = lanes_read(arguments)
  local keys_taken = GLOBALS + 7 * #lanes
  local function next_key()
    keys_taken = keys_taken + 1
    return KEYS[keys_taken]
  end

  local places = arguments.list(function()
    local queue, kind = arguments.texts(2)
    return { queue = queue, kind = kind, name = queue .. ':' .. kind, next_key(), next_key(), next_key() }
  end)

  local buckets = arguments.list(function()
    local name, entries_max, bytes_max = arguments.texts(3)
    return { name = name, key = next_key(), entries_max = tonumber(entries_max), bytes_max = tonumber(bytes_max) }
  end)

  local policies = arguments.list(function()
    return policy_read(arguments)
  end)

  local classes = arguments.list(function()
    local place = places[arguments.number()]
    local part, due_text, before_id, after_times, numbered, shard, on_conflict = arguments.texts(7)
    local sign, ms = string.match(due_text, '^([+@])(%d+)$')
    local due = sign == '+' and NOW_MS + tonumber(ms) or math.max(tonumber(ms), 1)
    if due > NOW_MS + DELAY_MAX then
      fail('HOURHAND_INVALID', 'a job to enqueue: due time ' .. digits(due) .. ' ms: expected at most 100 years ahead')
    end
    return {
      place = place, key = place[tonumber(part)], due = due, due_text = digits(due), head = before_id,
      enqueued = base36(NOW_MS), delay = base36(due - NOW_MS), options = string.sub(after_times, 2, -2), numbered = numbered == '1',
      prefix = place.queue .. '/', shard = tonumber(shard), on_conflict = on_conflict,
    }
  end)

  local function read_job()
    local class, id, payload = arguments.texts(3)
    return { class = classes[tonumber(class)], id = id, payload = payload }
  end

  local completions = {}
  while arguments.remain() do
    local lane, rid, session, token, policy, event, conflict, marks, conflict_marks, result, step_due, bucket = arguments.texts(12)
    local sign, ms = string.match(step_due, '^([+@])(%d+)$')
    local completion = {
      lane = lanes[tonumber(lane)], rid = rid, session = session, token = token, policy = policies[tonumber(policy)],
      event = event, conflict = conflict, marks = marks, conflict_marks = conflict_marks, result = result,
      bucket = buckets[tonumber(bucket)],
      step_due = sign and digits(math.max(NOW_MS, ms + (sign == '+' and NOW_MS or 0))),
    }
    completion.reads, completion.changes = state_uses_read(arguments)
    completion.jobs = arguments.list(read_job)
    completions[#completions + 1] = completion
  end

  return {
    once_seconds = once_seconds, lanes = lanes, lanes_by_name = lanes_by_name, places = places, buckets = buckets, completions = completions,
  }
end
