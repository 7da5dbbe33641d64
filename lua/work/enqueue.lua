#!lua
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
--          on_conflict: keep, replace, reschedule, reject, or '' to drop only a true repeat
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
-- Errors HOURHAND_PROTOCOL, HOURHAND_INVALID <index of the job from 0> <message>, HOURHAND_WRONGTYPE, HOURHAND_LAYOUT
--        <that of the store> if the store needs another version of this file. Then nothing is written.
--        Redis itself refuses with OOM when it is at its memory limit.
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
-- It is only read, and only when a job repeats one that a runner has.
KEY.recalls = PREFIX and PREFIX .. 'recalls'

--- @include clock
--- @include limits
--- @include fail
--- @include arguments
--- @include key_lines
--- @include job_reader
--- @include enqueue_decide
--- @include enqueue_write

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
