-- What operators see of a batch. lua/README.md describes its data.
--- @include member
--- @include record
--- @include name

-- The fields of KEY.gates that a batch may have, without its gate: its record, its counters, and its entry in KEY.open.
local BATCH_FIELDS = { 'r', 'nc', 'nd', 'nx', '' }
local function batch_fields(gate)
  local fields = {}
  for i, head in ipairs(BATCH_FIELDS) do
    fields[i] = head .. gate
  end
  return redis.call('HMGET', KEY.gates, unpack(fields))
end

-- Returns { name, letter of its state, changed_ms or 0, open, completed, dead, cancelled, { queue, name of each last job } },
-- or nil if there is no such batch.
local function batch_seen(gate, last_jobs_max)
  local from, to = '[' .. gate .. '\31', '(' .. gate .. ' '
  local record, completed, dead, cancelled = unpack(batch_fields(gate))
  local open, last_jobs = redis.call('ZLEXCOUNT', KEY.places, from, to), {}
  for _, line in ipairs(redis.call('ZRANGEBYLEX', KEY.lines, from, to, 'LIMIT', '0', last_jobs_max)) do
    local rid = member_parse(string.match(line, '^[%d%.]*', #gate + 18) or '')
    local job = rid and record_parse(rid, redis.call('HGET', KEY.jobs, rid) or '')
    if job then
      local name = other_name(job)
      table.insert(last_jobs, job.queue)
      table.insert(last_jobs, name ~= '' and name or id_of(job))
    end
  end
  if not (record or completed or dead or cancelled or open > 0 or last_jobs[1]) then
    return nil
  end
  local state, changed = string.match(record or '', '^(%a) (%d+)')
  if state == 'e' then
    completed, dead, cancelled = string.match(record, '^e %d+ (%d+) (%d+) (%d+)')
  end
  return { string.sub(gate, 3), state or 'o', changed or '0', open, completed or '0', dead or '0', cancelled or '0', last_jobs }
end
