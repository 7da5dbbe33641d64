-- Follow-up jobs whose id another job has. They go by the rules of any enqueue, but no caller gets their answer, so a conflict
-- gets a stand-in: see runner/crates/store/src/work/stand_ins.rs.
--- @include clock
--- @include metadata
--- @include member
--- @include record
--- @include holders
--- @include repeats
--- @include key_lines
--- @include enqueue_decide
--- @include enqueue_write

-- Enqueues the job of `contested.record`, and returns its disposition and the state of the job that has its id. Nothing may be staged,
-- and the sequence must be written. `contested` also has its `due` and `on_conflict`, `order` if one is reserved for it, and
-- `is_conflict` if that is already certain.
local function enqueue_contested(contested, lanes_by_name)
  local key_lines, wanted = new_key_lines(), record_parse('', contested.record)
  local kind, payload = kind_and_payload(contested.record)
  local lane, meta = lanes_by_name[wanted.queue .. ':' .. wanted.kind], meta_in(wanted.options)
  lane.serves = kind

  local function enqueue(id, options, due_ms, rule)
    local job = {
      lane = lane, id = id, part = part_of(wanted.priority, 0), max = wanted.max, options = options, payload = payload, on_conflict = rule,
      accepted = wanted.enqueued, due = due_ms, own = true, is_follow_up = true, order = contested.order,
      batch = meta_value(meta, 'hourhand.batch'),
      gate = kind ~= wanted.kind and key_lines.gate_in(lane.queue, lane.name, meta) or nil,
      latest = tonumber(meta_value(meta, 'hourhand.at_latest') or ''),
    }
    if job.latest and (rule == 'replace' or rule == 'reschedule') then
      job.due = math.min(job.due, job.accepted + job.latest)
    end

    local reply, changes = decide_enqueued({ job }, lanes_by_name, key_lines, '')
    write_enqueued(changes, key_lines)
    return reply[1], reply[3]
  end

  local disposition, state = 'conflict', nil
  if not contested.is_conflict then
    disposition, state = enqueue(wanted.id, wanted.options, contested.due, contested.on_conflict)
  end
  if disposition == 'conflict' then
    local id = 'conflict-' .. repeats.digest_of(kind, wanted.id .. ' ' .. payload)
    local asked = digits(contested.due) .. ' ' .. wanted.id
    enqueue(id, options_with(wanted.options, 'hourhand.conflict', asked), wanted.enqueued, 'replace')
  end
  return disposition, state
end
