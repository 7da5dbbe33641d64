-- Reads and checks the arguments of new jobs. work/enqueue.lua lists them.
--- @include clock
--- @include limits
--- @include fail
--- @include metadata
--- @include text_checks

-- Returns `read_job(index for errors, arguments)`. Delays count from `now_ms`.
local function new_job_reader(lanes, key_lines, now_ms)
  local PAYLOAD_MAX, KEY_MAX, ATTEMPTS_MAX = 1048576, 200, 1000
  local AGE_MAX, TIMEOUT_MAX, DUE_MAX = 2592000000, 86400000, 9007199254740991
  local PARTS = { high = 1, normal = 2, low = 3, [''] = 2 }
  local PRIORITY_LETTERS = { 'h', 'n', 'l' }
  local CONFLICTS = { keep = true, replace = true, reschedule = true, reject = true }
  local check = new_text_checks()

  local function invalid(index, text)
    fail('HOURHAND_INVALID', index .. ' ' .. text)
  end

  local function option(options, letter, text)
    if text == '' then
      return options
    end
    return options .. (options == '' and '' or '\30') .. letter .. text
  end

  local lane_of = {}
  local function read_lane(index, text)
    local lane = lanes[check.whole(text, 1, #lanes) or 0]
    if not lane then
      invalid(index, 'lane: expected 1 to ' .. #lanes)
    end
    if not check.is_name(lane.queue) or not check.is_name(lane.kind) then
      invalid(index, 'invalid name: expected 1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _')
    end
    lane.keyed = string.sub(lane.kind, -2) == '.-'
    lane.serves = lane.keyed and string.sub(lane.kind, 1, -3) or lane.kind
    lane_of[text] = lane
    return lane
  end

  -- When a job was accepted and when it is due, by the text of its due time.
  local accepted_of, due_of = {}, {}
  local function read_due(index, said)
    local due, age = said, 0
    if string.find(due, '~', 1, true) then
      due, age = string.match(due, '^([^~]*)~(%d+)$')
      age = age and check.whole(age, 0, AGE_MAX)
      if not age then
        invalid(index, 'invalid age: expected a due time, ~ and up to ' .. AGE_MAX .. ' ms')
      end
    end
    local accepted = math.max(now_ms - age, 0)
    local sign, ms = string.match(due, '^([+@])(%d+)$')
    ms = sign and check.whole(ms, 0, DUE_MAX)
    local at = accepted
    if due ~= '' then
      if not ms then
        invalid(index, 'invalid due time: expected +<ms> or @<ms since 1970>')
      end
      at = sign == '+' and accepted + ms or math.max(ms, 1)
    end
    if at > accepted + DELAY_MAX then
      invalid(index, 'due time ' .. digits(at) .. ' ms: expected at most 100 years ahead')
    end
    accepted_of[said], due_of[said] = accepted, at
  end

  local function are_fine(traceparent, source)
    return #traceparent <= 128 and not string.find(traceparent, '%c') and #source <= 256 and not string.find(source, '%c')
  end

  -- Reads what the metadata says to Hourhand.
  local BATCH_NAMES = 'invalid batch: expected 1 to 194 bytes without control characters, quotes and backslashes, and no white space at either end'
  local function is_batch(name)
    return check.is_id(name) and #name <= 194 and not string.find(name, '["\\]')
  end

  local function read_own(index, job, meta)
    local lane = job.lane
    job.own, job.batch = true, meta_value(meta, 'hourhand.batch')
    if job.batch and not KEY.open then
      invalid(index, 'invalid protocol: a job of a batch needs protocol 2')
    elseif job.batch and not is_batch(job.batch) then
      invalid(index, BATCH_NAMES)
    end
    local id_until, latest = meta_value(meta, 'hourhand.id_until'), meta_value(meta, 'hourhand.at_latest')
    local deadline = meta_value(meta, 'hourhand.deadline')
    if id_until and id_until ~= 'started' and id_until ~= 'ended' and not string.find(id_until, '^%d+$') then
      invalid(index, 'invalid hourhand.id_until: expected started, ended or milliseconds')
    elseif latest and not string.find(latest, '^%d+$') then
      invalid(index, 'invalid hourhand.at_latest: expected milliseconds')
    elseif deadline and not (check.whole(deadline, 0, DELAY_MAX) or check.whole(string.match(deadline, '^@(.*)') or '', 0, DUE_MAX)) then
      invalid(index, 'invalid hourhand.deadline: expected milliseconds, at most 100 years, or @ and milliseconds since 1970')
    end
    -- NewJob::conflict_rule in runner/crates/core/src/job.rs has the same rule.
    if job.on_conflict == '' and (id_until or meta_value(meta, 'hourhand.after_batch')) then
      job.on_conflict = 'keep'
    end
    job.latest = tonumber(latest or '')
    if latest and (job.on_conflict == 'replace' or job.on_conflict == 'reschedule') then
      job.due = math.min(job.due, job.accepted + job.latest)
    end
    job.gate = lane.keyed and key_lines.gate_in(lane.queue, lane.name, meta) or nil
    if lane.keyed and (not job.gate or not KEY.open) then
      invalid(index, 'invalid lane: expected a kind without .- at its end, or a job with a key and protocol 2')
    elseif job.gate then
      local key = string.match(job.gate, '/(.*)$')
      if string.sub(job.gate, 1, 2) == 'b/' and (job.batch == key or not is_batch(key)) then
        invalid(index, job.batch == key and 'a job cannot come after its own batch' or BATCH_NAMES)
      elseif key == '' or #key > KEY_MAX or string.find(key, '%c') then
        invalid(index, 'invalid key: expected 1 to ' .. KEY_MAX .. ' bytes without control characters')
      end
    elseif key_lines.gate_in('', '', meta) then
      invalid(index, 'invalid lane: a job with a key waits in the lane of its kind with .- behind the name, by protocol 2')
    end
  end

  local fine_source = nil
  local function read_job(index, arguments)
    local lane_number, id, priority, due, max, timeout, traceparent, meta, source, on_conflict, payload = arguments.texts(11)
    local lane = lane_of[lane_number] or read_lane(index, lane_number)
    local job = { lane = lane, id = id, part = PARTS[priority], on_conflict = on_conflict, payload = payload }
    if job.id ~= '' and not check.is_id(job.id) then
      invalid(index, 'invalid id: expected 1 to 200 bytes of UTF-8, no control characters, no white space at either end')
    end
    if not job.part then
      invalid(index, 'invalid priority: expected high, normal or low')
    end
    if not due_of[due] then
      read_due(index, due)
    end
    job.accepted, job.due = accepted_of[due], due_of[due]
    if max ~= '' and not check.whole(max, 1, ATTEMPTS_MAX) then
      invalid(index, 'invalid max_attempts: expected 1 to ' .. ATTEMPTS_MAX)
    end
    if timeout ~= '' and not check.whole(timeout, 1, TIMEOUT_MAX) then
      invalid(index, 'invalid timeout: expected 1 to ' .. TIMEOUT_MAX .. ' ms')
    end
    if (traceparent ~= '' or source ~= fine_source) and not are_fine(traceparent, source) then
      invalid(index, 'invalid traceparent or source: expected at most 128 and 256 bytes without control characters')
    end
    fine_source = source
    if meta ~= '' and not check.is_meta(meta) then
      invalid(index, 'invalid meta: expected a JSON array of pairs of strings, of at most ' .. META_MAX .. ' bytes')
    end
    if lane.keyed or (meta ~= '' and string.find(meta, '"hourhand.', 1, true)) then
      read_own(index, job, meta)
    end
    if job.on_conflict ~= '' and not CONFLICTS[job.on_conflict] then
      invalid(index, 'invalid on_conflict: expected keep, replace, reschedule or reject')
    end
    if #job.payload > PAYLOAD_MAX then
      invalid(index, 'payload of ' .. #job.payload .. ' bytes: expected at most ' .. PAYLOAD_MAX)
    end
    local options = job.part == 2 and '' or 'p' .. PRIORITY_LETTERS[job.part]
    options = option(option(option(option(options, 't', timeout), 'w', traceparent), 'm', meta), 's', source)
    job.max, job.options = max, options
    return job
  end

  return read_job
end
