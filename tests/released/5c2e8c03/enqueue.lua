#!lua
-- `make reference` writes this file from lua/work/enqueue.lua and its includes.
--
-- enqueue: enqueues a batch of jobs, all or none. Programs in any language run this one file with their own Redis
-- client (docs/reference/protocol.md).
--
-- KEYS   1 seq  2 jobs  3 past  4 running  5 ids  6 lanes  7 totals  8 meta  9 logs  10 once:<token>, all of the form
--        `<namespace>:{<shard>}:<name>`; then for each lane its due indexes: due:<queue>:<kind>:h, :n, :l and :s
--        With protocol 2, six keys stand before those of lanes: 11 lines  12 open  13 gates  14 rests  15 places
--        16 members, all of the form `<namespace>:keyed:{<shard>}:<name>`
-- ARGV   1 protocol: '1', or '2' if any job has a key or a batch
--        2 five random characters of a-z 0-9, for generated ids
--        3 once token, '' for none: after a lost reply, repeat the call with the same token to get the same answer
--        4 how many lanes; then queue and kind of each
--        then eleven for each job:
--          lane (1 is the first)
--          id or ''
--          priority: high, normal, low or ''
--          due: '+<ms>' from now, '@<ms since 1970>' or '' for now. '~<age in ms>' follows for a job that was accepted
--            elsewhere, up to 30 days ago: then "now" is that time.
--          max_attempts or ''
--          timeout_ms or ''
--          traceparent or ''
--          meta: '' or a JSON array of pairs of strings
--          source
--          on_conflict: keep, replace, reschedule, reject or ''
--          payload
--        A job with a key has it in its metadata, as `hourhand.ordering_key` or `hourhand.limit_key`. It waits in a lane
--        of its own: that of its kind with `.-` behind the name. So does a job with `hourhand.after_batch`, which starts
--        once all jobs with the same `hourhand.batch` have ended, and gets their numbers as its payload.
--        `hourhand.id_until` says how long others may not have the
--        id: `started`, `ended`, or milliseconds. With `hourhand.at_latest`, a job that is replaced or rescheduled is due
--        at most `at_latest` milliseconds after its first enqueue, unless it has started. No attempt starts after
--        `hourhand.deadline`: milliseconds from now, or '@<ms since 1970>'.
--        To replace or reschedule a job, its lane must be among the lanes. A runner may have moved it to that for keys.
-- Returns for each job: created|kept|replaced|rescheduled|conflict, id, state, due_ms
-- Errors HOURHAND_PROTOCOL, HOURHAND_INVALID <index of the job from 0> <message>, HOURHAND_WRONGTYPE. Then nothing is
--        written. Redis itself refuses with OOM when it is at its memory limit.
--
-- lua/README.md in Hourhand's source describes the keys and records.

local PROTOCOL, ID_SUFFIX, ONCE_TOKEN = unpack(ARGV, 1, 3)
local KEY = {
  seq = KEYS[1], jobs = KEYS[2], past = KEYS[3], running = KEYS[4], ids = KEYS[5], lanes = KEYS[6], totals = KEYS[7],
  meta = KEYS[8], logs = KEYS[9], once = KEYS[10],
}
local GLOBALS = 10
if PROTOCOL == '2' then
  KEY.lines, KEY.open, KEY.gates, KEY.rests, KEY.places, KEY.members = unpack(KEYS, 11, 16)
  GLOBALS = 16
end
local PREFIX = string.match(KEY.seq or '', '^(.*:{[^}]*}:)seq$')
KEY.wake = PREFIX and PREFIX .. 'wake'

-- The store's clock, read once. Milliseconds are exact integers in a double. `digits` makes text of them: `tostring` loses
-- digits of large numbers.
local clock = redis.call('TIME')
local NOW_US = clock[1] .. string.format('%06d', clock[2])
local NOW_TEXT = string.sub(NOW_US, 1, -4)
local NOW_MS = tonumber(NOW_TEXT)
local function digits(number)
  -- The faster format is for integers of 32 bits, on any machine.
  return string.format(number < 2147483648 and number > -2147483648 and '%d' or '%.0f', number)
end
-- How long the answer to an enqueue is kept for a repeat, and the longest delay in milliseconds: 100 years.
local ONCE_SECONDS = '20'
local DELAY_MAX = 3155760000000
-- Ends the script with an error that begins with its tag, such as HOURHAND_INVALID.
local function fail(tag, text)
  error({ err = tag .. ' ' .. text })
end
-- A cursor over the arguments of a script. Each call takes the next ones.
local arguments = { taken = 0 }

function arguments.texts(count)
  local first = arguments.taken + 1
  arguments.taken = arguments.taken + count
  return unpack(ARGV, first, arguments.taken)
end

function arguments.text()
  arguments.taken = arguments.taken + 1
  return ARGV[arguments.taken]
end

-- nil for an empty argument.
function arguments.number()
  return tonumber(arguments.text())
end

-- Takes a count, and returns the results of so many calls of `read(number from 1)`.
function arguments.list(read)
  local list = {}
  for number = 1, arguments.number() do
    list[number] = read(number)
  end
  return list
end

function arguments.remain()
  return arguments.taken < #ARGV
end
-- The lines of keys and batches: the part of gates.lua that an enqueue needs too.
-- Reads the metadata of a job. runner/crates/core/src/job/facts.rs lists the keys that Hourhand uses.

-- What the metadata of a job, a JSON array of pairs, has under a name.
local function meta_value(meta, name)
  if not (meta and string.find(meta, name, 1, true)) then
    return nil
  end

  local ok, pairs_of = pcall(cjson.decode, meta)
  for _, pair in ipairs(ok and type(pairs_of) == 'table' and pairs_of or {}) do
    if pair[1] == name then
      return pair[2]
    end
  end
end

-- The metadata in the options of a record.
local function meta_in(options)
  return string.match('\30' .. options, '\30m([^\30]*)')
end

-- What the metadata of a record has under a name.
local function record_value(record, name)
  local options = string.match(record or '', '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31%w+\31%w*\31([^\31]*)\31')
  return options and meta_value(meta_in(options), name)
end
-- Whether a job has run, started or been requeued, by the texts of its past and its lease.

-- A history keeps so many of its first events, and of its last.
local EVENTS_FIRST, EVENTS_LAST = 10, 40

-- The marks of a job, by its past: 1 once it has run, 2 once an operator has requeued it, 3 for both.
-- lua/README.md describes how they are stored.
local function marks_of(past)
  local state, zeros, at = string.match(past or '', '^(%a)[^\n]* (0*)%d+\n()')
  if zeros ~= '' then
    return zeros and #zeros - 1 or 0
  elseif state == 'c' then
    return 1
  end
  local started, requeued = 0, 0
  -- The result comes first, and is empty.
  local length, start = string.match(past, '^(%d+):()', at)
  while length do
    local word = string.match(past, '^E%d+\31%d+\31(%a+)\31', start)
    started = (word == 'reclaimed' or string.find(past, '^R%d+\31', start)) and 1 or started
    requeued = word == 'requeued' and 2 or requeued
    length, start = string.match(past, '^(%d+):()', start + length + 1)
  end
  return started + requeued
end

-- The count of events in a past, with its marks.
local function marked_count(events, marks)
  return string.rep('0', marks + 1) .. string.format('%d', events)
end

-- Whether a run of the job has ended, or was lost with its runner. See also lease_runs.
local function has_run(past)
  return marks_of(past) % 2 == 1
end

-- Whether one of those runs counts as a start. If none does, max_attempts has a leading zero.
local function has_started(past)
  return has_run(past) and not string.find(past, '^%a %d+ 0%d')
end

-- Whether the job of a lease has started: it is due, and was not claimed only to get its key.
local function lease_runs(lease)
  local due, digit = string.match(lease or '', '^%S+ %d+ %d+ %d+ %d+ (%d+) %d+ (%d)')
  return due and tonumber(due) <= NOW_MS and digit ~= '0'
end

local function was_requeued(past)
  return marks_of(past) >= 2
end
-- Writes the record of a job: see lua/README.md.

-- All arguments are the stored texts. `head` has the fields before the id, each with its separator.
local function record_text(head, id, enqueued, delay, options, payload)
  return head .. id .. '\31' .. enqueued .. '\31' .. delay .. '\31' .. options .. '\31' .. payload
end

-- The record with the parts that `new` has: head, id, delay, options or payload. A damaged record stays as it is.
local function record_changed(record, new)
  local head, id, enqueued, delay, options, payload_at =
    string.match(record, '^([^\31]*\31[^\31]*\31[^\31]*\31)([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31()')
  if not head then
    return record
  end

  local payload = new.payload or string.sub(record, payload_at)
  return record_text(new.head or head, new.id or id, enqueued, new.delay or delay, new.options or options, payload)
end

-- The field `id` for a generated id with this random part.
local function generated_id_text(suffix)
  return '\30' .. suffix
end

local function new_key_lines()
  -- Tells runners that a job of a lane may start before all others that they know. A user without permission for the channel may
  -- enqueue all the same: written jobs must not look like a failure (rule 7).
  local function signal(lane, due)
    redis.pcall('PUBLISH', KEY.wake, 'due ' .. lane .. ' ' .. due)
  end

  -- A time in milliseconds as 16 digits, which sort like the numbers.
  local function rank(ms)
    return string.format('%016.0f', ms)
  end

  -- The gate of a job with a key, by its queue, its lane and the JSON text of its metadata.
  local function gate_in(queue, lane, meta)
    -- Most jobs have no key, and decoding is slow.
    if not (meta and (string.find(meta, '_key', 1, true) or string.find(meta, 'after_batch', 1, true))) then
      return nil
    end

    local ok, pairs_of = pcall(cjson.decode, meta)
    for _, pair in ipairs(ok and type(pairs_of) == 'table' and pairs_of or {}) do
      if pair[1] == 'hourhand.ordering_key' then
        return 'o' .. queue .. '/' .. pair[2]
      elseif pair[1] == 'hourhand.limit_key' then
        return 'l' .. lane .. '/' .. pair[2]
      elseif pair[1] == 'hourhand.after_batch' then
        return 'b/' .. pair[2]
      end
    end
  end

  -- The gate of a job that waits for no other one. No limits of keys apply to it.
  local function own_gate(lane, rid)
    return 'l' .. lane .. '/~' .. rid
  end

  -- The gate of a job in a lane for keys, by the options of its record. One that comes after a batch gets a gate of its own
  -- once that batch has ended: then it has the option `b`, or has been started by an earlier version. So does a job without
  -- a key.
  local function gate_of(queue, lane, options, rid)
    local gate = gate_in(queue, lane, meta_in(options))
    if not gate or (string.sub(gate, 1, 2) == 'b/'
      and (string.sub(options, -2) == '\30b' or has_run(redis.call('HGET', KEY.past, rid)))) then
      return own_gate(lane, rid)
    end
    return gate
  end

  -- The entry in KEY.places of a job that has a place in a gate.
  local function place_of(gate, rid)
    return gate .. '\31' .. rid
  end

  -- How many places of a gate are taken. Those of a batch are its jobs that have not ended.
  local function taken(gate)
    return redis.call('ZLEXCOUNT', KEY.places, '[' .. gate .. '\31', '(' .. gate .. ' ')
  end

  -- lua/README.md describes the record and the counters of a batch.
  local BATCH_KEPT_MS, LAST_JOBS_SHOWN = 43200000, 100

  -- How many jobs of an open batch have completed, died, and been cancelled.
  local function batch_numbers(gate)
    local numbers = redis.call('HMGET', KEY.gates, 'nc' .. gate, 'nd' .. gate, 'nx' .. gate)
    return { tonumber(numbers[1] or '0'), tonumber(numbers[2] or '0'), tonumber(numbers[3] or '0') }
  end

  local function batch_state(gate)
    return string.match(redis.call('HGET', KEY.gates, 'r' .. gate) or '', '^(%a) (%d+)')
  end

  local function note_batch(gate, state, numbers)
    redis.call('HSET', KEY.gates, 'r' .. gate, state .. ' ' .. NOW_TEXT .. ' ' .. table.concat(numbers or { 0, 0, 0 }, ' '))
    redis.call('ZADD', KEY.rests, digits(NOW_MS + BATCH_KEPT_MS) .. '000', gate)
  end

  local function forget_batch(gate)
    redis.call('HDEL', KEY.gates, 'nc' .. gate, 'nd' .. gate, 'nx' .. gate, 'r' .. gate)
    redis.call('ZREM', KEY.rests, gate)
  end

  -- Whether a batch has no open member and no last job.
  local function is_idle(gate)
    return taken(gate) == 0 and redis.call('HEXISTS', KEY.gates, gate) == 0
  end

  -- The gates of the batches that this script has seen in use.
  local has_joined = {}

  -- Adds a job to a batch; `show` must follow. A batch that is given up, or has long been idle, makes way for a new one.
  local function join_batch(rid, batch)
    local gate = 'b/' .. batch
    if not has_joined[gate] then
      local state, changed = batch_state(gate)
      if state and (state == 'g' or changed + BATCH_KEPT_MS <= NOW_MS) and is_idle(gate) then
        forget_batch(gate)
      end
      has_joined[gate] = true
    end
    redis.call('HSET', KEY.members, rid, batch)
    redis.call('ZADD', KEY.places, '0', place_of(gate, rid))
    return gate
  end

  -- Writes the numbers of a batch into the record of a job that comes after it, and adds `option`. A job that has numbers
  -- from another store keeps them while the batch has none.
  local function tell_numbers(gate, rid, option)
    local numbers, record = batch_numbers(gate), redis.call('HGET', KEY.jobs, rid) or ''
    local options, payload = string.match(record, '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31%w+\31%w*\31([^\31]*)\31(.*)$')
    local all = numbers[1] + numbers[2] + numbers[3]
    if payload == '' or all > 0 then
      payload = string.format('{"batch":%s,"jobs":%d,"completed":%d,"dead":%d,"cancelled":%d}',
        cjson.encode(string.sub(gate, 3)), all, unpack(numbers))
    end
    if options then
      record = record_changed(record, { options = options .. option, payload = payload })
      redis.call('HSET', KEY.jobs, rid, record)
      if #record > tonumber(redis.call('HGET', KEY.meta, 'record_max') or '0') then
        redis.call('HSET', KEY.meta, 'record_max', digits(#record))
      end
    end
  end

  -- The first entries of a gate in KEY.lines; all for the count '-1'.
  local function lines_of(gate, count)
    return redis.call('ZRANGEBYLEX', KEY.lines, '[' .. gate .. '\31', '(' .. gate .. ' ', 'LIMIT', '0', count)
  end

  -- The record id in an entry of KEY.lines.
  local function rid_in(gate, line)
    local member = string.match(line, '^[%d%.]+', #gate + 18)
    return #member == 14 and member or string.sub(member, 15, 28)
  end

  -- The entry in KEY.lines of a waiting job. With `first`, it comes first whatever is due.
  local function line_of(gate, job, first)
    return gate .. '\31' .. rank(first and 0 or job.due) .. job.member .. '\31' .. job.lane .. '\31' .. job.part .. '\31' .. digits(job.due)
  end

  -- The entry in KEY.open of a job in KEY.lines. A rate (the time between two
  -- starts, and how many may come at once) may let it start later than it is due.
  local function open_entry(gate, line, interval, burst)
    local member, lane, part, due = string.match(line, '^([%d%.]+)\31([^\31]*)\31(%a)\31(%d+)$', #gate + 18)
    local rested = interval and tonumber(redis.call('ZSCORE', KEY.rests, gate) or '')
    if rested and rested > (NOW_MS + 1) * 1000 + burst * interval then
      -- It is from before the clock was set back.
      rested = (NOW_MS + 1) * 1000 + burst * interval
      redis.call('ZADD', KEY.rests, string.format('%.0f', rested), gate)
    end
    local start = rested and math.ceil((rested - (burst - 1) * interval) / 1000) or 0
    return lane .. '\31' .. part .. rank(math.max(tonumber(due), start)) .. member .. '\31' .. gate .. '\31' .. due
  end

  local function set_or_remove(field, value)
    if value then
      redis.call('HSET', KEY.gates, field, value)
    else
      redis.call('HDEL', KEY.gates, field)
    end
  end

  -- Shows the first job of a line in KEY.open if its gate has a free place, and tells runners. KEY.gates has the limits of limit
  -- keys; an ordering key lets one job through. A batch shows all its last jobs once it has no open member.
  local function show(gate)
    local lane = string.match(gate, '^l([^/]*)')
    local most, interval, burst = string.match(lane and redis.call('HGET', KEY.gates, 'c' .. lane) or '', '^(%S+) (%S+) (%S+)$')
    most = lane and (tonumber(most or '') or math.huge) or 1
    local shown, lines, entries = redis.call('HGET', KEY.gates, gate), lines_of(gate, '1'), {}
    local of_batch = string.sub(gate, 1, 2) == 'b/'
    if lines[1] and taken(gate) < most then
      for i, line in ipairs(of_batch and lines_of(gate, digits(LAST_JOBS_SHOWN)) or lines) do
        entries[i] = open_entry(gate, line, tonumber(interval or ''), tonumber(burst or ''))
        if of_batch then
          tell_numbers(gate, rid_in(gate, line), '')
        end
      end
    end
    if of_batch then
      local state = batch_state(gate)
      if state ~= 'e' or lines[1] or taken(gate) > 0 then
        note_batch(gate, not lines[1] and (state == 'g' or (shown and state ~= 'e')) and 'g' or 'o')
      end
    end
    -- Earlier versions know one entry for a gate. The others are in the field `m<gate>`.
    local wanted, more = lines[1] and (entries[1] or '') or false, entries[2] and table.concat(entries, '\30', 2) or false
    local shown_more = of_batch and redis.call('HGET', KEY.gates, 'm' .. gate)
    if wanted == shown and more == shown_more then
      return
    end
    for entry in string.gmatch((shown or '') .. '\30' .. (shown_more or ''), '[^\30]+') do
      redis.call('ZREM', KEY.open, entry)
    end
    set_or_remove(gate, wanted)
    if more or shown_more then
      set_or_remove('m' .. gate, more)
    end
    for _, entry in ipairs(entries) do
      redis.call('ZADD', KEY.open, '0', entry)
      local start, of_lane, at = string.match(entry, '^(([^\31]*)\31%a)(%d+)')
      if redis.call('ZRANGEBYLEX', KEY.open, '[' .. start, '+', 'LIMIT', '0', '1')[1] == entry then
        signal(of_lane, digits(tonumber(string.sub(at, 1, 16))))
      end
    end
  end

  return {
    signal = signal,
    rank = rank,
    gate_in = gate_in,
    own_gate = own_gate,
    gate_of = gate_of,
    place_of = place_of,
    taken = taken,
    batch_numbers = batch_numbers,
    batch_state = batch_state,
    note_batch = note_batch,
    forget_batch = forget_batch,
    is_idle = is_idle,
    join_batch = join_batch,
    tell_numbers = tell_numbers,
    lines_of = lines_of,
    rid_in = rid_in,
    line_of = line_of,
    show = show,
    has_joined = has_joined,
  }
end
-- Reads and checks the arguments of new jobs. work/enqueue.lua lists them.
-- Checks of names, ids, numbers and metadata that come from other programs.
-- `make reference` writes this file from runner/crates/core/src/job/facts.rs.

-- The most bytes of metadata, and the further room for hidden facts in a new job.
local META_MAX, HIDDEN_META_MAX = 4096, 1024
local HIDDEN_FACTS = {
  ['hourhand.awaited'] = true,
  ['hourhand.request'] = true,
  ['hourhand.completed_us'] = true,
  ['hourhand.unsure_us'] = true,
  ['hourhand.follows'] = true,
  ['hourhand.made_id'] = true,
  ['hourhand.outbox_after'] = true,
  ['hourhand.stepped_us'] = true,
  ['hourhand.inbox'] = true,
  ['hourhand.caller'] = true,
  ['hourhand.unkept_us'] = true,
  ['hourhand.steps'] = true,
  ['hourhand.warnings'] = true,
}

local function new_text_checks()
  local function is_name(text)
    return #text <= 128 and string.find(text, '^[A-Za-z0-9_][A-Za-z0-9_.-]*$') ~= nil
  end

  -- The length and code point of the UTF-8 character that starts at `at`; nil for invalid text.
  local function utf8_at(text, at)
    local a, b, c, d = string.byte(text, at, at + 3)
    local function tail(x)
      return x and x >= 0x80 and x < 0xC0
    end
    if a < 0x80 then
      return 1, a
    elseif a >= 0xC2 and a < 0xE0 and tail(b) then
      return 2, (a - 0xC0) * 64 + b - 0x80
    elseif a >= 0xE0 and a < 0xF0 and tail(b) and tail(c) then
      local code = (a - 0xE0) * 4096 + (b - 0x80) * 64 + c - 0x80
      if code >= 0x800 and (code < 0xD800 or code > 0xDFFF) then
        return 3, code
      end
    elseif a >= 0xF0 and a < 0xF5 and tail(b) and tail(c) and tail(d) then
      local code = (a - 0xF0) * 262144 + (b - 0x80) * 4096 + (c - 0x80) * 64 + d - 0x80
      if code >= 0x10000 and code <= 0x10FFFF then
        return 4, code
      end
    end
  end

  local function is_space(code)
    return code == 0x20 or code == 0xA0 or code == 0x1680 or (code >= 0x2000 and code <= 0x200A) or code == 0x2028
      or code == 0x2029 or code == 0x202F or code == 0x205F or code == 0x3000
  end

  local function is_id(text)
    if #text > 200 then
      return false
    end
    if not string.find(text, '[^A-Za-z0-9_.:/-]') then
      return true
    end
    local at = 1
    while at <= #text do
      local length, code = utf8_at(text, at)
      if not length or code < 0x20 or (code >= 0x7F and code < 0xA0) then
        return false
      end
      if is_space(code) and (at == 1 or at + length > #text) then
        return false
      end
      at = at + length
    end
    return true
  end

  local function whole(text, from, to)
    if #text > 16 or string.find(text, '%D') then
      return nil
    end
    local number = tonumber(text)
    return number and number >= from and number <= to and number or nil
  end

  -- JSON text escapes what is below a space, and nothing else. DEL stands in it as it is.
  local function is_meta(text)
    if string.find(text, '[%z\1-\31]') then
      return false
    end
    local ok, pairs_of = pcall(cjson.decode, text)
    if not ok or type(pairs_of) ~= 'table' or string.sub(text, 1, 1) ~= '[' then
      return false
    end
    local shown_bytes = 0
    local hidden_bytes = 0
    for _, pair in ipairs(pairs_of) do
      if type(pair) ~= 'table' or #pair ~= 2 or type(pair[1]) ~= 'string' or type(pair[2]) ~= 'string' or pair[1] == '' then
        return false
      end
      if HIDDEN_FACTS[pair[1]] then
        hidden_bytes = hidden_bytes + #pair[1] + #pair[2]
      else
        shown_bytes = shown_bytes + #pair[1] + #pair[2]
      end
    end
    return shown_bytes <= META_MAX and shown_bytes + hidden_bytes <= META_MAX + HIDDEN_META_MAX
  end

  return {
    is_name = is_name,
    is_id = is_id,
    whole = whole,
    is_meta = is_meta,
  }
end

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
    if job.on_conflict == '' then
      job.on_conflict = 'keep'
    elseif not CONFLICTS[job.on_conflict] then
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
-- The rules for ids: decides what becomes of each new job, and writes nothing.
-- A place in the order of enqueues, which is also the id of a new record.
local function order_of(sequence)
  -- In two halves, because integers of 32 bits have a faster format.
  return string.format('%07d%07d', math.floor(sequence / 10000000), sequence % 10000000)
end
-- A whole number in base 36, as records have it; empty for 0. It makes one text, because each costs more than a digit.
local function base36(number, ...)
  if number <= 0 then
    return string.char(...)
  end
  local digit = number % 36
  return base36((number - digit) / 36, digit + (digit < 10 and 48 or 87), ...)
end
-- The function with its results kept. The jobs of a call have much in common, so each text is made once.
local function memoized(make)
  local results = {}
  return function(input)
    results[input] = results[input] or make(input)
    return results[input]
  end
end
-- What the history of a job shows of a commit whose result is unknown, and of a cancel that waits for that result.
-- runner/crates/store/src/work/unconfirmed.rs has the same rules. `history` is the text of the events in a past.

local unconfirmed = { NOTE = '; it may have committed' }

-- Iterates over the events, the oldest first.
function unconfirmed.events_in(history)
  local at = 1
  return function()
    local length, start = string.match(history, '^(%d+):()', at)
    if not length then
      return nil
    end
    at = start + length + 1
    return string.sub(history, start, start + length - 1)
  end
end

-- The history in the past of a job that has not ended, and so has no result.
function unconfirmed.history_in(past)
  return string.match(past or '', '\n0:,(.*)') or ''
end

-- Whether the job may have a receipt that no later attempt has looked for.
function unconfirmed.may_have_committed(history)
  local is_unconfirmed = false
  for event in unconfirmed.events_in(history) do
    local outcome, reason = string.match(event, '^R%d+\31%d+\31%d+\31%d+\31[^\31]*\31[^\31]*\31(%a*)\31([^\31]*)')
    if string.find(event, unconfirmed.NOTE, 1, true) then
      is_unconfirmed = true
    elseif outcome == 'completed' or (reason or '') ~= '' then
      is_unconfirmed = false
    end
  end
  return is_unconfirmed
end

-- Whether a cancel is newer than the last attempt. Older events don't count, because a long history loses its middle.
function unconfirmed.has_pending_cancel(history)
  local is_pending = false
  for event in unconfirmed.events_in(history) do
    local word = string.match(event, '^E%d+\31%d+\31(%a+)\31') or 'started'
    if word == 'cancelling' then
      is_pending = true
    elseif word == 'started' or word == 'reclaimed' or word == 'requeued' then
      is_pending = false
    end
  end
  return is_pending
end

-- Whether a job that has not ended is to be cancelled, although its runner was lost.
function unconfirmed.has_deferred_cancel(crashes, history)
  return crashes > 0 and unconfirmed.has_pending_cancel(history)
end
-- Which job holds an id, and which earlier jobs of that id it waits for.
-- A job's record: see lua/README.md.
local function record_parse(rid, text)
  local max, queue, kind, id, enqueued, delay, options, at =
    string.match(text, '^(%d*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(%w+)\31(%w*)\31([^\31]*)\31()')
  if not max then
    return nil
  end
  local generated = string.sub(id, 1, 1) == '\30'
  return {
    rid = rid, max = max, queue = queue, kind = kind == '' and queue or kind,
    id = generated and '' or id, suffix = generated and string.sub(id, 2) or nil,
    enqueued = tonumber(enqueued, 36), delay = delay == '' and 0 or tonumber(delay, 36),
    priority = string.match(options, '^p(%a)') or 'n', options = options, bytes = #text,
  }
end

-- The record id in an entry of `ids`, also in that of a free id (see ids.lua); nil if the entry has none.
local ENTRY = '^0?(' .. string.rep('%d', 14) .. ')$'
local function entry_record(entry)
  return entry and string.match(entry, ENTRY)
end

local RECORD_HEADER = '^(%d*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(%w+)\31(%w*)\31([^\31]*)'

-- The options of a record with this pair in their metadata, and all pairs. Unreadable metadata counts as none.
local function options_with(options, name, value)
  local ok, old = pcall(cjson.decode, meta_in(options) or '[]')
  local meta = {}
  for _, pair in ipairs(ok and type(old) == 'table' and old or {}) do
    meta[#meta + 1] = type(pair) == 'table' and pair[1] ~= name and pair or nil
  end
  meta[#meta + 1] = { name, value }
  local all = options == '' and '' or '\30' .. options
  local from, to = string.find(all, '\30m[^\30]*')
  from = from or string.find(all, '\30s') or #all + 1
  return string.sub(string.sub(all, 1, from - 1) .. '\30m' .. cjson.encode(meta) .. string.sub(all, to and to + 1 or from), 2), meta
end

-- The same for a record. Without a value, it stays as it is.
local function record_with(record, name, value)
  if not value then
    return record
  end
  local options = string.match(record, '^' .. string.rep('[^\31]*\31', 6) .. '([^\31]*)')
  return record_changed(record, { options = options_with(options, name, value) })
end

-- A stored job, with the texts of its past and lease; nil if its record is missing or damaged.
local function stored(rid, record)
  record = record or redis.call('HGET', KEY.jobs, rid)
  local _, queue, kind, id, enqueued, delay, options = string.match(record or '', RECORD_HEADER)
  if not queue then
    return nil
  end
  local past, lease, accepted = redis.call('HGET', KEY.past, rid), redis.call('HGET', KEY.running, rid), tonumber(enqueued, 36)
  local letter, due = string.match(past or '', '^(%a) %d+ %d+ %d+ (%d+)')
  return {
    rid = rid, queue = queue, kind = kind == '' and queue or kind, id = id, accepted = accepted, options = options, past = past,
    lease = lease, letter = lease and 'r' or letter or 'w',
    due = tonumber(string.match(lease or '', '^%S+ %d+ %d+ %d+ %d+ (%d+)') or due or accepted + (tonumber(delay, 36) or 0)),
  }
end

-- The job that took an id last, even if the id is free by now; nil if its record is gone. `entry` is the id's entry in
-- `ids`, and `record` is the job's record if that is only staged.
local function last_holder(entry, record)
  local rid = entry_record(entry)
  return rid and stored(rid, record)
end

-- The time in ms that `hourhand.deadline` or `hourhand.expires_in` of a job means.
local function time_of(job, name)
  local sign, ms = string.match(meta_value(meta_in(job.options), name) or '', '^(@?)%+?(%d+)$')
  return ms and ms + (sign == '' and job.accepted or 0)
end

-- Whether no further attempt of a job starts. A job that runs goes by the time of its claim.
-- runner/crates/core/src/job/deadline.rs has the same rule.
local function has_expired(job)
  local start = lease_runs(job.lease) and tonumber(string.match(job.lease, '^%S+ %d+ %d+ %d+ %d+ %d+ %d+ (%d+)')) or NOW_MS
  if (time_of(job, 'hourhand.deadline') or start) < start then
    return true
  end
  local expires = time_of(job, 'hourhand.expires_in')
  return expires and expires < start and not has_started(job.past) and not was_requeued(job.past)
    and (job.due <= expires or meta_value(meta_in(job.options), 'hourhand.follows'))
end

-- Any crash counts, because runners before 0.6 don't record whether the lost attempt may have committed.
local function may_have_written(job)
  local crashes = tonumber(string.match(job.past or '', '^%a %d+ %d+ (%d+)') or 0)
  return crashes > 0 or unconfirmed.may_have_committed(unconfirmed.history_in(job.past))
    or meta_value(meta_in(job.options), 'hourhand.stepped_us')
end

-- Whether a job has given up its id before the usual time. A number of milliseconds counts from its enqueue.
--
-- An expired job that may have a receipt can still complete, so only the runner that ends it frees its id.
local function frees_id(job)
  local id_until = meta_value(meta_in(job.options), 'hourhand.id_until')
  if not string.find(job.letter, '[cdx]') and has_expired(job) and not may_have_written(job) then
    return true
  elseif string.find(job.letter, '[cdx]') then
    local ms = tonumber(id_until or '')
    return id_until and (not ms or job.accepted + ms <= NOW_MS)
  end
  return id_until == 'started' and (lease_runs(job.lease) or has_started(job.past))
end

local function may_run(job)
  return job.letter == 'r' or job.letter == 'w' and not has_expired(job)
end

-- The record ids of the jobs that had this one's id before it, and may still run.
local function earlier_jobs(job)
  local rids = {}
  for number in string.gmatch(meta_value(meta_in(job.options), 'hourhand.follows') or '', '%d+') do
    local other = stored(string.format('%014.0f', number))
    -- In another shard, the number is that of another job.
    if other and other.rid < job.rid and other.queue == job.queue and other.id == job.id and may_run(other) then
      rids[#rids + 1] = other.rid
    end
  end
  return rids
end

-- `hourhand.follows` of a new job that takes its id from `holder`; nil for none. `ending` is a record id to leave out.
local function follows(holder, ending)
  if not (holder and holder.rid) then
    return nil
  end
  local rids, numbers = earlier_jobs(holder), {}
  rids[#rids + 1] = may_run(holder) and holder.rid or nil
  for _, rid in ipairs(rids) do
    numbers[#numbers + 1] = rid ~= ending and string.match(rid, '^0*(.*)') or nil
  end
  return numbers[1] and table.concat(numbers, ' ')
end

-- Whether one row of an outbox table has made both jobs, by the options of their records.
local function is_same_row(options, other)
  local row = meta_value(meta_in(options), 'hourhand.outbox_row')
  return row and row == meta_value(meta_in(other), 'hourhand.outbox_row')
end

-- Whether a new event takes its id from another job, and whether it follows that job. Both are records, and a remembered id
-- has none. runner/crates/core/src/steps/event.rs has the same rule.
local function event_takes_id(record, holder)
  local name, to = record_value(record, 'hourhand.event'), record_value(record, 'hourhand.to')
  if not (name and to) then
    return false
  elseif not holder then
    return true, false
  end

  local function kind_and_payload(text)
    local _, queue, kind, _, _, _, _, payload_at = string.match(text, RECORD_HEADER .. '\31()')
    return queue and string.gsub(kind == '' and queue or kind, '%.%-$', ''), string.sub(text, payload_at or 1)
  end
  local kind, payload = kind_and_payload(record)
  local holder_kind, holder_payload = kind_and_payload(holder)
  local holder_name = record_value(holder, 'hourhand.event')

  local has_other_address = holder_name ~= name or record_value(holder, 'hourhand.to') ~= to
  local is_first_repeat = holder_payload ~= payload and not record_value(holder, 'hourhand.follows')
  return kind == holder_kind and (has_other_address or is_first_repeat), holder_name ~= nil
end
-- A job's member in its due index. It sorts by the order of the enqueue, and has what a claim needs beyond the record.
-- lua/README.md has its format.
local function member_long(order, rid, attempt, crashes)
  return order .. rid .. attempt .. '.' .. crashes
end

-- Returns record id, attempts used and crashes; nil for a damaged member.
local function member_parse(member)
  if #member == 14 then
    return member, 0, 0
  end
  local rid, attempt, crashes = string.match(member, '^%d%d%d%d%d%d%d%d%d%d%d%d%d%d(%d%d%d%d%d%d%d%d%d%d%d%d%d%d)(%d+)%.(%d+)$')
  if not rid then
    return nil
  end
  return rid, tonumber(attempt), tonumber(crashes)
end

-- The index of a lane for a job: 1 high, 2 normal, 3 low; 4 for suspects, which are jobs with two recorded crashes or
-- more, whatever their priority.
local PART = { h = 1, n = 2, l = 3 }
local function part_of(priority, crashes)
  if crashes >= 2 then
    return 4
  end
  return PART[priority] or 2
end

-- Returns the reply of enqueue.lua, and the changes for `write_enqueued`. `id_suffix` is the random part of generated ids.
local function decide_enqueued(jobs, lanes_by_name, key_lines, id_suffix)
  local LETTERS = { 'h', 'n', 'l', 's' }
  local STATES = { c = 'completed', x = 'cancelled', d = 'dead' }
  local due_text = memoized(digits)
  local time_text = memoized(base36)
  local generated_id = generated_id_text(id_suffix)

  local function record_of(max, queue, kind, id, accepted, due, options, payload)
    local head = max .. '\31' .. queue .. '\31' .. (kind == queue and '' or kind) .. '\31'
    return record_text(head, id, time_text(accepted), time_text(due - accepted), options, payload)
  end

  -- A user who may not use gates can't change a job in a lane for keys.
  local function lane_named(name)
    return (KEY.open or string.sub(name, -2) ~= '.-') and lanes_by_name[name] or nil
  end

  -- Existing ids. A job has its id while it waits or runs, and until `forget` after its end, whether or not its record is
  -- kept. A generated id (`<sequence>-<random>`) has no index entry, but contains its record id.
  local meta = redis.call('HMGET', KEY.meta, 'record_max', 'lookalikes')
  local lookalikes = meta[2]

  local function id_looks_generated(id)
    local sequence = string.match(id, '^([1-9]%d*)%-%w%w%w%w%w$')
    return sequence and #sequence <= 14
  end

  -- The job with a record id, as it is now: state, due time, and place.
  local function load(rid)
    local old = stored(rid)
    if not old then
      return nil
    end
    local lane, priority = old.queue .. ':' .. old.kind, string.match(old.options, '^p([hl])')
    local attempt, crashes, order, forget = string.match(old.past or '', '^%a (%d+) %d+ (%d+) %d+ (%d+) %d+ %d+ (%d+) ')
    old.lane, old.left, old.past = lane_named(lane), lane_named(lane), attempt and old.past
    old.attempt, old.crashes, old.order, old.forget = attempt or '0', tonumber(crashes or '0'), order or rid, tonumber(forget or '0')
    old.member = attempt and member_long(order, rid, attempt, crashes) or rid
    old.part = old.crashes >= 2 and 4 or priority == 'h' and 1 or priority == 'l' and 3 or 2
    if string.sub(old.kind, -2) == '.-' then
      old.own, old.gate = true, key_lines.gate_of(old.queue, lane, old.options, rid)
      old.was = { lane = lane, part = LETTERS[old.part], member = old.member, due = old.due, gate = old.gate }
      old.is_first = KEY.open and redis.call('ZSCORE', KEY.lines, key_lines.line_of(old.gate, old.was, true))
    end
    old.is_held = old.lease and not lease_runs(old.lease)
    old.has_started = lease_runs(old.lease) or has_started(old.past) or STATES[old.letter]
    return old
  end

  -- The batch after which a job comes.
  local function awaited_batch(job)
    return meta_value(meta_in(job.options), 'hourhand.after_batch')
  end

  -- The job whose record id is in an id without an index entry. That is a generated id, or `<id>~<record>`, which always
  -- leads to its job while the record is kept.
  local function named_by_record(queue, id)
    local own, number = string.match(id, '^(.+)~([1-9]%d*)$')
    -- The number may begin with that of this shard: see includes/name.lua.
    if own and string.sub(number, 1, -15) == string.match(KEY.seq, '{(%d+)') then
      number = string.match(number, '[1-9]%d*', -14)
    end
    number = number or string.match(id, '^([1-9]%d*)%-%w%w%w%w%w$')
    local old = number and #number <= 14 and load(string.rep('0', 14 - #number) .. number)
    if not old or old.queue ~= queue or string.gsub(old.id, '^\30', number .. '-') ~= (own or id) then
      return nil
    end
    old.lasting = own ~= nil
    return old
  end

  local known = {}
  local function existing(job)
    local field = job.lane.queue .. '/' .. job.id
    if known[field] then
      return known[field], field
    end
    local value = redis.call('HGET', KEY.ids, field)
    if value then
      local letter, due, forget = string.match(value, '^~(%a) (%d+) (%d+)$')
      local rid = entry_record(value)
      if letter then
        known[field] = { letter = letter, due = tonumber(due), forget = tonumber(forget), has_started = true }
      elseif rid then
        known[field] = load(rid)
      end
    else
      known[field] = named_by_record(job.lane.queue, job.id)
    end
    return known[field], field
  end

  -- Whether a new job may have the id of this one. It may once the job has ended, at once if the new one replaces or
  -- reschedules. For such a new job, a job whose cancel is deferred counts as ended.
  local function has_left(old, on_conflict)
    if old.lasting then
      return false
    elseif old.rid and frees_id(old) then
      return true
    end

    local replaces_or_reschedules = on_conflict == 'replace' or on_conflict == 'reschedule'
    if STATES[old.letter] then
      return old.forget <= NOW_MS or replaces_or_reschedules
    end
    return replaces_or_reschedules and old.letter == 'w' and unconfirmed.has_deferred_cancel(old.crashes or 0, unconfirmed.history_in(old.past))
  end

  -- Whether a batch has got jobs since the last start of a job that comes after it.
  local joined = {}
  local function is_open(gate)
    return joined[gate] or key_lines.taken(gate) > 0 or math.max(unpack(key_lines.batch_numbers(gate))) > 0
  end

  -- A batch may have the name of one that is over. So the job after it may have the id of the one after that.
  local function is_next(old, gate)
    local is_over = STATES[old.letter] or ((old.has_started or has_run(old.past)) and awaited_batch(old))
    return string.sub(gate, 1, 2) == 'b/' and is_over and not old.lasting and is_open(gate)
  end

  local sequence = tonumber(redis.call('GET', KEY.seq) or '0')
  if not sequence or sequence < 0 then
    fail('HOURHAND_WRONGTYPE', KEY.seq .. ' is not ours')
  end
  -- The jobs to write afterwards, each once, in its last state.
  local touched = {}
  -- The number of new jobs for each lane that gets a record.
  local new_jobs = {}
  local marks_lookalike = false

  local function next_order()
    sequence = sequence + 1
    return order_of(sequence)
  end

  local function touch(target)
    if not target.touched then
      target.touched = true
      touched[#touched + 1] = target
    end
  end

  -- Fills `target` with a new job.
  local function fill(target, job, accepted)
    local lane = job.lane
    target.record = record_of(job.max, lane.queue, lane.kind, target.id, accepted, job.due, job.options, job.payload)
    target.accepted, target.options, target.has_started = accepted, job.options, false
    new_jobs[lane] = new_jobs[lane] or 0
    if job.own or target.own then
      target.own, target.gate, target.batch = true, job.gate, job.batch
      joined['b/' .. (job.batch or '')] = true
    end
    target.queue, target.kind, target.letter, target.due, target.new_part, target.lane = lane.queue, lane.kind, 'w', job.due, job.part, lane
    touch(target)
  end

  local function create(job, field)
    local order = next_order()
    local target = { rid = order, order = order, new = true, attempt = '0', crashes = 0 }
    local id = job.id
    if id == '' then
      id = digits(sequence) .. '-' .. id_suffix
      while lookalikes and redis.call('HEXISTS', KEY.ids, job.lane.queue .. '/' .. id) == 1 do
        target.rid = next_order()
        target.order = target.rid
        id = digits(sequence) .. '-' .. id_suffix
      end
      target.id = generated_id
    else
      target.id, target.field = id, field
      known[field] = target
      if id_looks_generated(id) then
        marks_lookalike = true
      end
    end
    fill(target, job, job.accepted)
    new_jobs[job.lane] = new_jobs[job.lane] + 1
    return 'created', id, target
  end

  local function state_of(target)
    if target.letter == 'w' or target.is_held then
      return target.due <= NOW_MS and not target.is_held and 'ready' or 'scheduled'
    end
    return STATES[target.letter] or 'running'
  end

  -- Sets a pair in the metadata of a job that this call writes, if there is a value.
  local function put(target, name, value)
    if value then
      target.record = record_with(target.record or redis.call('HGET', KEY.jobs, target.rid), name, value)
      target.options = options_with(target.options, name, value)
    end
  end

  -- Makes a job that was enqueued earlier expire when `job` would.
  local function expire_like(target, job)
    local expires, deadline = time_of(job, 'hourhand.expires_in'), time_of(job, 'hourhand.deadline')
    put(target, 'hourhand.expires_in', expires and time_of(target, 'hourhand.expires_in') and digits(math.max(expires - target.accepted, 0)))
    put(target, 'hourhand.deadline', deadline and '@' .. digits(deadline))
  end

  -- The job stays in its batch, and keeps its place among the jobs of its id and of its key.
  local function replace(old, job, is_bounded)
    local meta = meta_in(old.options)
    local batch = (old.batch or not KEY.open or redis.call('HEXISTS', KEY.members, old.rid) == 1) and meta_value(meta, 'hourhand.batch')
    batch = not job.batch and batch ~= awaited_batch(job) and batch
    local earlier = not old.has_started and meta_value(meta, 'hourhand.follows')
    local inbox = not old.has_started and meta_value(meta, 'hourhand.inbox')
    old.is_first = old.gate == job.gate and old.is_first
    old.replaced, old.past, old.attempt, old.crashes = not old.new, nil, '0', 0
    -- The time of the enqueue identifies a run, so the new job must not have that of a started one.
    job.accepted = job.accepted + (old.has_started and job.accepted == old.accepted and 1 or 0)
    fill(old, job, is_bounded and old.accepted or job.accepted)
    old.batch = job.batch or KEY.open and batch
    put(old, 'hourhand.batch', batch)
    if is_bounded then
      expire_like(old, job)
    end
    put(old, 'hourhand.follows', earlier)
    put(old, 'hourhand.inbox', inbox)
    return 'replaced', job.id, old
  end

  local function reschedule(old, job)
    -- A debounce does not change the pause before a retry.
    local due = job.latest and old.has_started and old.due or job.due
    local deadline = time_of(job, 'hourhand.deadline') or time_of(old, 'hourhand.deadline')
    if due > (deadline or due) or job.batch and job.batch == awaited_batch(old) then
      return 'conflict', job.id, old
    end
    old.due, old.batch, joined['b/' .. (job.batch or '')] = due, job.batch or old.batch, true
    if old.new then
      old.record = record_changed(old.record, { delay = base36(due - old.accepted) })
    end
    put(old, 'hourhand.batch', job.batch)
    expire_like(old, job)
    touch(old)
    return 'rescheduled', job.id, old
  end

  -- `id_rule` is only set for the job of an outbox row: see IdRule in runner/crates/store/src/work/outbox_rows.rs.
  local function takes_id(job, old)
    if job.id_rule == 'merge' then
      return false
    elseif (job.id_rule == 'take' or job.id_rule == 'take_unordered') and old.rid and not old.lasting then
      return true
    end
    return has_left(old, job.on_conflict) or (job.gate and is_next(old, job.gate))
  end

  -- See `event_takes_id`.
  local function event_takes_id_from(job, old)
    if not old or old.lasting or job.id_rule == 'merge' or not meta_value(meta_in(job.options), 'hourhand.event') then
      return false
    end
    local record = record_of(job.max, job.lane.queue, job.lane.kind, job.id, job.accepted, job.due, job.options, job.payload)
    return event_takes_id(record, old.record or old.rid and redis.call('HGET', KEY.jobs, old.rid))
  end

  local function decide(job)
    local old, field = nil, nil
    if job.id ~= '' then
      old, field = existing(job)
    end
    if old and old.options and job.own and is_same_row(old.options, job.options) then
      -- A row that finds its own job without a recorded result has created that job.
      return job.id_rule and 'created' or 'kept', job.id, old
    end
    local event_takes, event_follows = event_takes_id_from(job, old)
    if event_takes and not event_follows then
      return create(job, field)
    elseif not old or event_takes or takes_id(job, old) then
      local earlier = old and job.id_rule ~= 'take_unordered' and follows(old)
      job.options = earlier and options_with(job.options, 'hourhand.follows', earlier) or job.options
      return create(job, field)
    end
    local is_same = not old.kind or string.gsub(old.kind, '%.%-$', '') == job.lane.serves
    if is_same and job.on_conflict == 'keep' then
      return 'kept', job.id, old
    elseif not is_same or job.on_conflict == 'reject' or old.letter ~= 'w' or not old.lane or old.lasting then
      return 'conflict', job.id, old
    end
    local is_bounded = job.latest and not old.has_started
    if is_bounded then
      job.due = math.min(job.due, old.accepted + job.latest)
    end
    if job.due <= NOW_MS then
      -- A due job that stays due keeps its place.
      job.due = math.min(job.due, old.due)
    end
    if job.on_conflict == 'replace' then
      return replace(old, job, is_bounded)
    end
    return reschedule(old, job)
  end

  -- If a chosen id looks like a generated one, the sequence may skip a number.
  local all_new = not lookalikes
  local reply = {}
  for _, job in ipairs(jobs) do
    local disposition, id, target = decide(job)
    all_new = all_new and disposition == 'created'
    local n = #reply
    reply[n + 1], reply[n + 2], reply[n + 3], reply[n + 4] = disposition, id, state_of(target), due_text(target.due)
  end

  return reply, {
    touched = touched, new_jobs = new_jobs, sequence = sequence, all_new = all_new, marks_lookalike = marks_lookalike,
    record_max = tonumber(meta[1] or '0') or 0,
  }
end
-- Writes what enqueue_decide.lua has decided: all of it, or nothing.
-- Lua can pass only so many arguments to a command.
local CHUNK = 1000

local function chunked(command, key, list)
  for from = 1, #list, CHUNK do
    redis.call(command, key, unpack(list, from, math.min(from + CHUNK - 1, #list)))
  end
end
-- A command that writes, if this user may not run it, and would leave half of a job. Redis 8.6 and newer want a valid number
-- of arguments, and all of these commands accept three.
local function forbidden_write(key)
  for _, command in ipairs({ 'SET', 'SADD', 'HSET', 'HDEL', 'HINCRBY', 'ZADD', 'ZREM' }) do
    if not redis.acl_check_cmd(command, key, '0', '0') then
      return command
    end
  end
end
-- A past: the value of `past`, which has the history of a job and its state. lua/README.md has its format.

local function past_parse(text)
  local PAST_HEADER = '^(%a) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%d+) (%d+)\n(%d+):()'

  local state, attempt, max, crashes, due, order, bytes, expire, forget, session, token, events, length, at =
    string.match(text, PAST_HEADER)
  if not state then
    return nil
  end
  local marks = marks_of(text)
  return {
    state = state, attempt = tonumber(attempt), max = tonumber(max), crashes = tonumber(crashes), due = due,
    order = order, bytes = tonumber(bytes), expire = expire, forget = forget, session = session, token = token,
    events = tonumber(events), result = string.sub(text, at, at + length - 1), tail = string.sub(text, at + length + 1),
    ran = marks % 2 == 1, started = marks % 2 == 1 and has_started(text), requeued = marks >= 2,
  }
end

-- Adds an event. If there are more than the first 10 and the last 40, the eleventh is dropped.
local function past_event(past, event, is_no_start)
  local tail = past.tail
  if past.events >= EVENTS_FIRST + EVENTS_LAST then
    local at = 1
    for _ = 1, EVENTS_FIRST do
      local length, start = string.match(tail, '^(%d+):()', at)
      at = start + length + 1
    end
    local length, start = string.match(tail, '^(%d+):()', at)
    tail = string.sub(tail, 1, at - 1) .. string.sub(tail, start + length + 1)
  end
  local is_run = string.byte(event) == string.byte('R')
  past.events, past.started = past.events + 1, past.started or is_run and not is_no_start
  past.ran = past.ran or past.started or is_run
  past.tail = tail .. #event .. ':' .. event .. ','
end

-- With `omits_marks`, readers derive the marks from the events. A completed job needs none, and complete.lua writes none.
local function past_text(past, omits_marks)
  -- Lua is slow to format a number, and most of these are 0.
  local attempt = past.attempt == 0 and '0' or past.attempt
  local max = past.max == 0 and '0' or past.max
  local crashes = past.crashes == 0 and '0' or past.crashes
  local bytes = past.bytes == 0 and '0' or past.bytes
  local events = past.events == 0 and '0' or past.events
  local result_bytes = past.result == '' and '0' or #past.result

  if past.ran and not past.started then
    max = '0' .. max
  end
  if past.state ~= 'c' and not omits_marks then
    events = marked_count(past.events, (past.ran and 1 or 0) + (past.requeued and 2 or 0))
  end

  return past.state .. ' ' .. attempt .. ' ' .. max .. ' ' .. crashes .. ' ' .. past.due .. ' '
    .. past.order .. ' ' .. bytes .. ' ' .. past.expire .. ' ' .. past.forget .. ' ' .. past.session .. ' '
    .. past.token .. ' ' .. events .. '\n' .. result_bytes .. ':' .. past.result .. ',' .. past.tail
end

-- The past of a job without a history.
local function past_fresh(max, crashes, due, order)
  return {
    state = 'w', attempt = 0, max = max, crashes = crashes, due = due, order = order, bytes = 0, expire = '0', forget = '0',
    session = '-', token = '0', events = 0, result = '', tail = '',
  }
end

-- An event as it is stored. `event` is as runners send it: its letter, and what follows its attempt (and, for E, its time).
local function stored_event(attempt, event)
  local letter = string.sub(event, 1, 1)
  return letter .. attempt .. '\31' .. (letter == 'E' and NOW_US .. '\31' or '') .. string.sub(event, 2)
end

-- Adds an event that is no run.
local function past_note(past, word, runner, reason, message)
  if word == 'reclaimed' then
    past.started = true
  elseif word == 'requeued' then
    past.requeued = true
  end

  local event = 'E' .. word .. '\31' .. (runner or '') .. '\31' .. (reason or '') .. '\31' .. (message or '')
  past_event(past, stored_event(past.attempt, event))
end

local function write_enqueued(changes, key_lines)
  local LETTERS = { 'h', 'n', 'l', 's' }
  local due_text = memoized(digits)
  local record_max = changes.record_max

  -- A command that reads the lines of keys, if this user may not run it.
  local function forbidden_read()
    if KEY.open then
      for _, command in ipairs({ 'ZRANGEBYLEX', 'ZLEXCOUNT' }) do
        if not redis.acl_check_cmd(command, KEY.lines, '0', '0') then
          return command
        end
      end
      return not redis.acl_check_cmd('ZSCORE', KEY.lines, '0') and 'ZSCORE' or nil
    end
  end

  -- One table serves all jobs without a history, because a whole batch may be overdue.
  local fresh = nil

  -- The past of a job that this batch has moved: only its due time if it is new or replaced, otherwise with one more event.
  local function moved_past(target)
    local due = due_text(target.due)
    if target.new or target.replaced then
      fresh = fresh or past_fresh(0, 0, due, target.order)
      fresh.due = due
      fresh.order = target.order
      -- It holds its key as a job that has run, but has not started.
      fresh.ran = target.replaced and target.is_first
      return past_text(fresh, not fresh.ran)
    end

    local past = target.past and assert(past_parse(target.past)) or past_fresh(0, 0, due, target.order)
    past.due = due
    past_note(past, 'rescheduled')
    return past_text(past, not target.past)
  end

  -- The arguments of each command that writes; by key where there are several.
  local records, pasts, ids, logs, adds, removes, heads, lined_up, members = {}, {}, {}, {}, {}, {}, {}, {}, {}
  local function two(list, first, second)
    local n = #list
    list[n + 1], list[n + 2] = first, second
  end

  local function list_of(map, key)
    local list = map[key]
    if not list then
      list = {}
      map[key] = list
    end
    return list
  end

  -- Removes the old place and data of a job that moves.
  local function leave(target)
    table.insert(list_of(removes, target.left[target.part]), target.member)
    if target.replaced then
      table.insert(logs, target.rid)
      for attempt in string.gmatch(string.match(redis.call('HGET', KEY.logs, target.rid) or '', '^[^\n]*'), '%d+') do
        table.insert(logs, target.rid .. ':' .. attempt)
      end
    end
  end

  for _, target in ipairs(changes.touched) do
    local rid, member = target.rid, target.rid
    if target.record then
      two(records, rid, target.record)
      record_max = math.max(record_max, #target.record)
    end
    if target.field then
      two(ids, target.field, rid)
    end
    if not target.new then
      leave(target)
    end
    -- A record has no negative delay.
    if not target.new or target.due < target.accepted then
      two(pasts, rid, moved_past(target))
      member = member_long(target.order, rid, target.attempt, target.crashes)
    end
    if target.batch then
      two(members, rid, target.batch)
    end
    local part = target.new_part or target.part
    local key = target.lane[part]
    two(list_of(adds, key), due_text(target.due), member)
    if target.own and (target.gate or target.was) then
      local place = { lane = target.lane.name, part = LETTERS[part], member = member, due = target.due }
      lined_up[#lined_up + 1] = { gate = target.gate, was = target.was, now = place, is_first = target.is_first }
    end
    local head = heads[key]
    if head then
      head.due = math.min(head.due, target.due)
    elseif not target.gate then
      local before = tonumber(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES')[2])
      heads[key] = { lane = target.lane.name, before = before, due = target.due }
    end
  end

  -- Everything is decided. Foreign data under a key that will be written must show before the first write. Indexes were
  -- read above.
  local function typed(command, key)
    local answer = redis.pcall(command, key)
    if type(answer) == 'table' and answer.err then
      fail('HOURHAND_WRONGTYPE', key .. ' is not ours')
    end
  end
  typed('HLEN', KEY.jobs)
  typed('HLEN', KEY.totals)
  typed('SCARD', KEY.lanes)
  for key, list in pairs({ [KEY.past] = pasts, [KEY.ids] = ids, [KEY.logs] = logs }) do
    if #list > 0 then
      typed('HLEN', key)
    end
  end
  for key in pairs(removes) do
    typed('ZCARD', key)
  end
  if lined_up[1] or members[1] or (KEY.open and pasts[1]) then
    typed('ZCARD', KEY.places)
    typed('HLEN', KEY.members)
    typed('ZCARD', KEY.lines)
    typed('ZCARD', KEY.open)
    typed('HLEN', KEY.gates)
    typed('ZCARD', KEY.rests)
  end

  local forbidden = forbidden_write(KEY.seq) or forbidden_read()
  if forbidden then
    fail('NOPERM', 'in scripts this user may not run ' .. forbidden)
  end

  -- Writes.
  redis.call('SET', KEY.seq, digits(changes.sequence))
  for key, list in pairs(removes) do
    chunked('ZREM', key, list)
  end
  chunked('HDEL', KEY.logs, logs)
  for lane, count in pairs(changes.new_jobs) do
    redis.call('SADD', KEY.lanes, lane.name)
    if count > 0 then
      redis.call('HINCRBY', KEY.totals, lane.queue .. ':enqueued', count)
    end
  end
  chunked('HSET', KEY.jobs, records)
  chunked('HSET', KEY.past, pasts)
  chunked('HSET', KEY.ids, ids)
  for key, list in pairs(adds) do
    chunked('ZADD', key, list)
  end
  if record_max > changes.record_max then
    redis.call('HSET', KEY.meta, 'record_max', digits(record_max))
  end
  if changes.marks_lookalike then
    redis.call('HSET', KEY.meta, 'lookalikes', '1')
  end
  local gates = {}
  for _, job in ipairs(lined_up) do
    if job.was then
      redis.call('ZREM', KEY.lines, key_lines.line_of(job.was.gate, job.was, true), key_lines.line_of(job.was.gate, job.was, false))
      gates[job.was.gate] = true
    end
    if job.gate then
      redis.call('ZADD', KEY.lines, '0', key_lines.line_of(job.gate, job.now, job.is_first))
      gates[job.gate] = true
    end
  end
  for _, target in ipairs(KEY.open and changes.touched or {}) do
    local batch = not target.new and (target.replaced or target.batch) and redis.call('HGET', KEY.members, target.rid)
    if batch then
      redis.call('HDEL', KEY.members, target.rid)
      redis.call('ZREM', KEY.places, key_lines.place_of('b/' .. batch, target.rid))
      gates['b/' .. batch], key_lines.has_joined['b/' .. batch] = true, true
    end
  end
  for i = 1, #members, 2 do
    gates[key_lines.join_batch(members[i], members[i + 1])] = true
  end
  for gate in pairs(gates) do
    key_lines.show(gate)
  end
  for _, head in pairs(heads) do
    if not head.before or head.due < head.before then
      key_lines.signal(head.lane, digits(head.due))
    end
  end
end

local BATCH_MAX, BATCH_PAYLOAD_MAX = 250, 262144

local function check_call()
  if PROTOCOL ~= '1' and PROTOCOL ~= '2' then
    fail('HOURHAND_PROTOCOL', 'unknown protocol ' .. tostring(PROTOCOL) .. ': expected 1 or 2')
  end
  if not string.find(ID_SUFFIX or '', '^[a-z0-9][a-z0-9][a-z0-9][a-z0-9][a-z0-9]$') then
    fail('HOURHAND_PROTOCOL', 'the random part of ids is 5 characters of a-z 0-9')
  end

  local BEFORE_LANES, PER_JOB = 4, 11
  local lane_count = tonumber(string.match(ARGV[BEFORE_LANES] or '', '^%d+$') or '0')
  local job_count = (#ARGV - BEFORE_LANES - 2 * lane_count) / PER_JOB
  if lane_count < 1 or lane_count > 2 * BATCH_MAX or #KEYS ~= GLOBALS + 4 * lane_count
    or job_count < 1 or job_count > BATCH_MAX or job_count % 1 ~= 0 then
    fail('HOURHAND_PROTOCOL', 'expected ' .. GLOBALS .. ' keys and 4 a lane, and ' .. PER_JOB .. ' arguments for each of 1 to '
      .. BATCH_MAX .. ' jobs')
  end
end

-- Returns the lanes in their order, and by name.
local function read_lanes()
  local by_name = {}
  local lanes = arguments.list(function(number)
    local queue, kind = arguments.texts(2)
    local lane = { queue = queue, kind = kind, name = queue .. ':' .. kind }
    for part, letter in ipairs({ 'h', 'n', 'l', 's' }) do
      lane[part] = KEYS[GLOBALS + 4 * (number - 1) + part]
      if not PREFIX or lane[part] ~= PREFIX .. 'due:' .. lane.name .. ':' .. letter then
        fail('HOURHAND_PROTOCOL', 'key ' .. lane[part] .. ' does not fit lane ' .. number)
      end
    end
    by_name[lane.name] = lane
    return lane
  end)
  return lanes, by_name
end

local function read_jobs(read_job)
  local jobs = {}
  local payload_bytes = 0
  while arguments.remain() do
    local job = read_job(#jobs, arguments)
    jobs[#jobs + 1] = job
    payload_bytes = payload_bytes + #job.payload
    if #jobs > 1 and payload_bytes > BATCH_PAYLOAD_MAX then
      fail('HOURHAND_INVALID', (#jobs - 1) .. ' batch with over ' .. BATCH_PAYLOAD_MAX
        .. ' bytes of payload: a larger payload travels alone')
    end
  end
  return jobs
end

-- Keeps the answer for a repeat of the call. If all jobs are new, it follows from the arguments, the time and the last
-- number of the sequence. Calls that follow each other may use the same key.
local function remember(answer)
  if ONCE_TOKEN ~= '' then
    redis.call('SET', KEY.once, ONCE_TOKEN .. ' ' .. answer, 'EX', ONCE_SECONDS)
  end
end

-- The answer to this call, if this is a repeat.
local function remembered()
  local answer = ONCE_TOKEN ~= '' and redis.call('GET', KEY.once)
  return answer and string.sub(answer, 1, #ONCE_TOKEN + 1) == ONCE_TOKEN .. ' ' and string.sub(answer, #ONCE_TOKEN + 2)
end

-- The reply of a call at `now_ms` whose jobs were all new, and which left the sequence at `last`.
local function reply_for_new(jobs, now_ms, last)
  local reply = {}
  for i, job in ipairs(jobs) do
    table.insert(reply, 'created')
    table.insert(reply, job.id ~= '' and job.id or digits(last - #jobs + i) .. '-' .. ID_SUFFIX)
    table.insert(reply, job.due <= now_ms and 'ready' or 'scheduled')
    table.insert(reply, digits(job.due))
  end
  return reply
end

check_call()
arguments.texts(3)
local lanes, lanes_by_name = read_lanes()
local key_lines = new_key_lines()

local answered = remembered()
if answered then
  local answered_ms, last = string.match(answered, '^(%d+) (%d+)$')
  if not answered_ms then
    return cmsgpack.unpack(answered)
  end
  local now_ms = tonumber(answered_ms)
  return reply_for_new(read_jobs(new_job_reader(lanes, key_lines, now_ms)), now_ms, last)
end

local jobs = read_jobs(new_job_reader(lanes, key_lines, NOW_MS))
local reply, changes = decide_enqueued(jobs, lanes_by_name, key_lines, ID_SUFFIX)
write_enqueued(changes, key_lines)
remember(changes.all_new and NOW_TEXT .. ' ' .. digits(changes.sequence) or cmsgpack.pack(reply))
return reply
