-- Follow-up jobs whose id another job has. They go by the rules of any enqueue, but no caller gets their answer, so a conflict
-- gets a stand-in: see `conflict_job` in runner/crates/store/src/work/repeats.rs.
--- @include clock
--- @include metadata
--- @include record
--- @include holders
--- @include repeats
--- @include key_lines
--- @include enqueue_decide
--- @include enqueue_write

-- Enqueues the job of this record, and returns its disposition and the state of the job that has its id. Nothing may be staged, and
-- the sequence must be written. `on_conflict` is 'conflict' if that is already certain.
local function enqueue_contested(record, due, on_conflict, lanes_by_name)
  local PARTS = { h = 1, n = 2, l = 3 }

  local key_lines, wanted = new_key_lines(), record_parse('', record)
  local kind, payload = kind_and_payload(record)
  local lane, meta = lanes_by_name[wanted.queue .. ':' .. wanted.kind], meta_in(wanted.options)
  lane.serves = kind

  local function enqueue(id, options, due_ms, rule)
    local job = {
      lane = lane, id = id, part = PARTS[wanted.priority], max = wanted.max, options = options, payload = payload, on_conflict = rule,
      accepted = wanted.enqueued, due = due_ms, own = true, batch = meta_value(meta, 'hourhand.batch'),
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
  if on_conflict ~= 'conflict' then
    disposition, state = enqueue(wanted.id, wanted.options, due, on_conflict)
  end
  if disposition == 'conflict' then
    local id = 'conflict-' .. repeats.digest_of(kind, wanted.id .. ' ' .. payload)
    enqueue(id, (options_with(wanted.options, 'hourhand.conflict', wanted.id)), wanted.enqueued, 'keep')
  end
  return disposition, state
end
