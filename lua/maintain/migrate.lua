#!lua flags=allow-oom
-- migrate: one step of the migration from layout 1 or 2. runner/crates/redis/src/maintain/migration.rs has their order.
--
-- KEYS  the globals, then the outbox and the schedules
-- ARGV  the name of a step, and the parameters of its function below
-- Returns what that function does. nil if this shard needs no migration, or no more.
--
-- Each step leaves alone what is converted already, so a migration that was interrupted can start again.
--- @include globals
--- @include arguments
--- @include clock
--- @include limits
--- @include metadata
--- @include holders
--- @include flush
--- @include state

local OUTBOX, SCHEDULES = KEYS[GLOBALS + 1], KEYS[GLOBALS + 2]
local MIGRATING, SCAN_COUNT, RECORD_COUNT, OUTBOX_COUNT = 'migrating:', 1000, 200, 50
local STEP_BYTES_MAX = 4 * 1024 * 1024
local PREFIX = string.sub(KEY.seq, 1, -#'seq' - 1)
local steps = {}

local sequence = redis.call('GET', KEY.seq) or ''
local is_migrating = string.sub(sequence, 1, #MIGRATING) == MIGRATING

-- Returns the name, the beat and the remaining ms of each runner that was seen within its lease.
local function recent_runners(sessions, default_lease_ms)
  local runners = {}
  for i = 2, #sessions, 2 do
    local beat, beat_ms, name, json = string.match(sessions[i], '^(%d+) (%d+)\31([^\31]*)\31(.*)$')
    local is_json, info = pcall(cjson.decode, json)
    local lease_ms = is_json and type(info) == 'table' and tonumber(info.lease_ms) or 0
    local left_ms = beat and beat_ms + (lease_ms > 0 and lease_ms or default_lease_ms) - NOW_MS or 0
    if left_ms > 0 then
      runners[#runners + 1] = { name, beat, digits(left_ms) }
    end
  end
  return runners
end

-- Older programs check the layout only when they connect. But before their scripts change a job, they check the type of
-- the key in which they kept malformed entries.
local function lock_out_connected_programs()
  local old_key = PREFIX .. 'dirt'
  if redis.call('TYPE', old_key).ok == 'zset' then
    local entries = redis.call('ZRANGE', old_key, 0, -1, 'WITHSCORES')
    for i = 1, #entries, 2 do
      redis.call('ZADD', KEY.malformed, entries[i + 1], entries[i])
    end
    redis.call('ZREMRANGEBYRANK', old_key, 0, -1)
  end
  redis.call('SET', old_key, LAYOUT, 'NX')
end

-- Locks older programs and their scripts out, unless there are recent runners. Returns those, and the number of entries to read.
function steps.begin(default_lease_ms)
  local sessions = is_migrating and {} or redis.call('HGETALL', KEY.sessions)
  local runners = default_lease_ms ~= '' and recent_runners(sessions, tonumber(default_lease_ms)) or {}
  if not is_migrating and not runners[1] then
    lock_out_connected_programs()
    redis.call('HSET', KEY.meta, 'layout', LAYOUT)
    redis.call('SET', KEY.seq, MIGRATING .. (string.match(sequence, '%d+$') or '0'))
    -- A runner that was only frozen claims nothing if its beat has gone back.
    for i = 1, #sessions, 2 do
      redis.call('HSET', KEY.sessions, sessions[i], (string.gsub(sessions[i + 1], '^%d+', '1')))
    end
  end
  return { runners, redis.call('HLEN', KEY.running) + redis.call('HLEN', KEY.past) + redis.call('HLEN', KEY.ids) + redis.call('HLEN', KEY.jobs) }
end

-- Changes the values of one page of a hash. Returns the next cursor, and the number of entries.
local function convert_page(key, cursor, count, convert)
  local next_cursor, entries = unpack(redis.call('HSCAN', key, cursor, 'COUNT', count))
  for i = 1, #entries, 2 do
    local value = convert(entries[i + 1], entries[i])
    if value then
      redis.call('HSET', key, entries[i], value)
    end
  end
  return { next_cursor, #entries / 2 }
end

-- A lease had no marks, and a zero before the time of a claim that was only for the job's key. Its old runner can't settle it any more.
function steps.leases(cursor)
  return convert_page(KEY.running, cursor, SCAN_COUNT, function(lease)
    local head, zero, claimed, rest = string.match(lease, '^(%S+ %d+ %d+ %d+ %d+ %d+ %d+ )(0?)(%d+) (%d.*)$')
    return head and head .. claimed .. (zero == '0' and ' for_key ' or ' - ') .. rest
  end)
end

-- A zero stood before the record id of a job whose id was free.
function steps.ids(cursor)
  return convert_page(KEY.ids, cursor, SCAN_COUNT, function(entry)
    return #entry == 15 and string.match(entry, '^0(%d+)$')
  end)
end

-- The name of the finished index in which an entry belongs. nil if its job has left the index.
local function index_of(member, name)
  local rid, size_and_date = string.match(member, '^(%d+):(%d+:%d+)')
  local queue, state = string.match(name, '^([^:]+):(%a)$')
  if not rid then
    return name
  elseif queue then
    local job = record_parse(rid, redis.call('HGET', KEY.jobs, rid) or '')
    return job and job.kind ~= queue and queue .. ':' .. job.kind .. ':' .. state or name
  end

  local bytes, expire = string.match(redis.call('HGET', KEY.past, rid) or '', '^%a %d+ %d+ %d+ %d+ %d+ (%d+) (%d+) ')
  return bytes and bytes .. ':' .. expire == size_and_date and name or nil
end

-- Version 0.1 listed the finished jobs of all kinds under their queue. When it requeued a job that a later version had listed, it
-- left that entry behind. This converts one page of the index with this name.
function steps.finished(cursor, name)
  local key = PREFIX .. 'done:' .. name
  local next_cursor, entries = unpack(redis.call('ZSCAN', key, cursor, 'COUNT', RECORD_COUNT))
  for i = 1, #entries, 2 do
    local member, ended = entries[i], entries[i + 1]
    local right_name = index_of(member, name)
    if right_name ~= name and redis.call('ZREM', key, member) == 1 then
      local bytes = tonumber(string.match(member, '^%d+:(%d+)'))
      redis.call('HINCRBY', KEY.sizes, name, digits(0 - bytes))
      if right_name then
        redis.call('ZADD', PREFIX .. 'done:' .. right_name, ended, member)
        redis.call('HINCRBY', KEY.sizes, right_name, digits(bytes))
        redis.call('HSET', KEY.sizes, right_name .. ':age', 'm')
      end
    end
  end
  return { next_cursor, 0 }
end

-- Early versions gave a batch no record. The cursor is `b/` and the name of the last batch, or 0.
function steps.batches(cursor)
  local gate = cursor == '0' and 'b/' or cursor
  for _ = 1, RECORD_COUNT do
    local place = redis.call('ZRANGEBYLEX', KEY.places, '[' .. gate .. ' ', '(b0', 'LIMIT', 0, 1)[1]
    if not place then
      return { '0', 0 }
    end
    gate = string.match(place, '^[^\31]*')
    if redis.call('HEXISTS', KEY.gates, 'r' .. gate) == 0 then
      redis.call('HSET', KEY.gates, 'r' .. gate, 'o 0 0 0 0')
      redis.call('ZADD', KEY.rests, NOW_US, gate)
    end
  end
  return { gate, 0 }
end

-- Version 0.3 kept open alerts in the bucket of charts.
function steps.alerts()
  local charts = bucket_open('hourhand.charts', PREFIX .. 'state:hourhand.charts')
  local alerts = bucket_open('hourhand.alerts', PREFIX .. 'state:hourhand.alerts')
  for _, key in ipairs(redis.call('HKEYS', charts.key)) do
    local receiver = string.match(key, '^alerts/(.*)$')
    if receiver then
      local entry = redis.call('HGET', charts.key, key)
      bucket_put(alerts, receiver, redis.call('HGET', alerts.key, receiver), entry_parse(entry))
      bucket_put(charts, key, entry)
    end
  end
  bucket_close(charts)
  bucket_close(alerts)
  flush()
  return 1
end

-- The record with the last completion before the job's requeue, which version 0.3 didn't store. `completed_us` is '' for a job that
-- was not requeued.
local function with_completion(record, completed_us, may_be_outdated)
  if completed_us == '' then
    return record
  end

  local stored = tonumber(record_value(record, 'hourhand.completed_us') or '')
  if may_be_outdated == '1' and not stored and not record_value(record, 'hourhand.unsure_us') then
    record = record_with(record, 'hourhand.unsure_us', NOW_US)
  end
  if tonumber(completed_us) > (stored or 0) then
    record = record_with(record, 'hourhand.completed_us', completed_us)
  end
  return record
end

-- Version 0.3 had the hashes of an `Idempotency-Key` only in the job's source.
local function with_request(record)
  local job = record_parse('', record)
  local hashes = job and string.match('\30' .. job.options, '\30s[^\30]* key:(%x+%.%x+)')
  if hashes and not record_value(record, 'hourhand.request') then
    record = record_with(record, 'hourhand.request', hashes)
    note_record_bytes(#record)
  end
  return record
end

local function without_fact(record, name)
  return record_changed(record, { options = options_with(record_parse('', record).options, name, nil) })
end

local function with_current_facts(record, rid)
  local job = record_parse(rid, record)
  if not job then
    return record
  end

  -- Version 0.4 kept a fact that nothing reads any more.
  if record_value(record, 'hourhand.outbox_after') then
    record = without_fact(record, 'hourhand.outbox_after')
  end

  -- Under version 0.3, a handler may have passed this key on to a job whose id it had chosen.
  local prefix = record_value(record, 'hourhand.made_id')
  if prefix and string.sub(job.id, 1, #prefix) ~= prefix then
    record = without_fact(record, 'hourhand.made_id')
  end

  -- Early versions started the last job of a batch without giving it the option `b`.
  local last_job = record_value(record, 'hourhand.after_batch') and stored(rid, record)
  if last_job and (last_job.marks.ran or last_job.lease) and string.sub(last_job.options, -2) ~= '\30b' then
    record = record_changed(record, { options = last_job.options .. '\30b' })
    note_record_bytes(#record)
  end
  return record
end

-- This step reads all waiting jobs, so it takes as many at once as their size allows.
function steps.records(cursor)
  local record_max = tonumber(redis.call('HGET', KEY.meta, 'record_max') or '') or STEP_BYTES_MAX
  local count = math.min(math.max(math.floor(STEP_BYTES_MAX / record_max), RECORD_COUNT), 2 * SCAN_COUNT)

  return convert_page(KEY.jobs, cursor, count, function(record, rid)
    if string.find(record, ' key:', 1, true) or string.find(record, '"hourhand.', 1, true) then
      local new = with_current_facts(with_request(record), rid)
      return new ~= record and new
    end
  end)
end

function steps.put_schedule(name, entry)
  return redis.call('HSET', SCHEDULES, name, entry)
end

function steps.put_canaries(record)
  return redis.call('HSET', KEY.meta, 'canaries', record)
end

-- `entry` has the version and the value.
function steps.put_inbox(key, entry)
  local runs = bucket_open('hourhand.steps', PREFIX .. 'state:hourhand.steps')
  bucket_put(runs, key, redis.call('HGET', runs.key, key), entry_parse(entry))
  bucket_close(runs)
  flush()
  return 1
end

-- For each job: its record id, its new past, and two arguments for `with_completion`.
function steps.put_pasts()
  while arguments.remain() do
    local rid, past, completed_us, may_be_outdated = arguments.texts(4)
    local record = completed_us ~= '' and redis.call('HGET', KEY.jobs, rid)
    if record and record_parse(rid, record) then
      record = with_completion(record, completed_us, may_be_outdated)
      redis.call('HSET', KEY.jobs, rid, record)
      note_record_bytes(#record)
    end
    redis.call('HSET', KEY.past, rid, past)
  end
  return 1
end

-- The start of an entry of the outbox up to its length, the job's past and logs, and its record.
local function outbox_entry_parse(entry)
  local head, length, at = string.match(entry, '^(%d+ %d+ %a )(%d+)\n()')
  if not head then
    return nil
  end
  local past, logs = cmsgpack.unpack(string.sub(entry, at, at + length - 1))
  return head, past, logs, string.sub(entry, at + length)
end

-- Returns the number and the past, or '', of the next entries after this number.
function steps.read_outbox(after)
  local reply = {}
  for _, entry in ipairs(redis.call('ZRANGEBYSCORE', OUTBOX, '(' .. after, '+inf', 'LIMIT', 0, OUTBOX_COUNT)) do
    local _, past = outbox_entry_parse(entry)
    reply[#reply + 1] = { digits(tonumber(redis.call('ZSCORE', OUTBOX, entry))), past or '' }
  end
  return reply
end

-- The same arguments as for `put_pasts`, with the numbers of entries.
function steps.put_outbox()
  while arguments.remain() do
    local number, past, completed_us, may_be_outdated = arguments.texts(4)
    local entry = redis.call('ZRANGEBYSCORE', OUTBOX, number, number)[1]
    local head, _, logs, record = outbox_entry_parse(entry)
    local more = cmsgpack.pack(past, logs)
    redis.call('ZREM', OUTBOX, entry)
    redis.call('ZADD', OUTBOX, number, head .. #more .. '\n' .. more .. with_completion(record, completed_us, may_be_outdated))
  end
  return 1
end

function steps.finish()
  redis.call('SET', KEY.seq, LAYOUT .. ':' .. string.sub(sequence, #MIGRATING + 1))
  return 1
end

local name = arguments.text()
local layout = tonumber(redis.call('HGET', KEY.meta, 'layout') or '')
local is_older = string.find(sequence, '^%d+$') or layout and layout < tonumber(LAYOUT)
if is_migrating or name == 'begin' and is_older then
  return steps[name](ARGV[2], ARGV[3])
end
return nil
