#!lua flags=allow-oom
-- reclaim.lua of the first release, put together, without its comments.
local SEQ, JOBS, PAST, RUNNING, RECALLS, IDS, MEMORY = KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], KEYS[7]
local LANES, PAUSED, TOTALS, SIZES, SESSIONS, HOLDERS = KEYS[8], KEYS[9], KEYS[10], KEYS[11], KEYS[12], KEYS[13]
local LOGS, ORPHANS, DIRT, META = KEYS[14], KEYS[15], KEYS[16], KEYS[17]
local BUCKETS, HOLDINGS = KEYS[18], KEYS[19]
local GLOBALS = 19
local WAKE = string.sub(SEQ, 1, -4) .. 'wake'
local clock = redis.call('TIME')
local NOW_MS = tonumber(clock[1]) * 1000 + math.floor(tonumber(clock[2]) / 1000)
local NOW_US = clock[1] .. string.format('%06d', tonumber(clock[2]))
local function digits(number)
  return string.format(number < 2147483648 and number > -2147483648 and '%d' or '%.0f', number)
end
local NOW_TEXT = digits(NOW_MS)
local CHUNK = 1000
local staged, stages = {}, {}
local function stage(key, type)
  local found = staged[key]
  if not found then
    found = { key = key, type = type, del = {}, set = {}, add = {} }
    staged[key] = found
    stages[#stages + 1] = found
  end
  return found
end
local function hset(key, field, value)
  local set = stage(key, 'hash').set
  set[#set + 1] = field
  set[#set + 1] = value
end
local function hdel(key, field)
  local del = stage(key, 'hash').del
  del[#del + 1] = field
end
local function hincr(key, field, number)
  local add = stage(key, 'hash').add
  add[field] = (add[field] or 0) + number
end
local function zadd(key, score, member)
  local set = stage(key, 'zset').set
  set[#set + 1] = score
  set[#set + 1] = member
end
local function zrem(key, member)
  local del = stage(key, 'zset').del
  del[#del + 1] = member
end
local function chunked(command, key, list)
  for from = 1, #list, CHUNK do
    redis.call(command, key, unpack(list, from, math.min(from + CHUNK - 1, #list)))
  end
end
local function expect(type_of_key, key)
  local answer = redis.pcall(type_of_key == 'hash' and 'HLEN' or 'ZCARD', key)
  if type(answer) == 'table' and answer.err then
    error({ err = 'HOURHAND_WRONGTYPE ' .. key .. ' is not ours: expected a ' .. type_of_key })
  end
end
local function sequence_read()
  local text = redis.pcall('GET', SEQ)
  local sequence = tonumber(type(text) == 'table' and 'none' or text or '0')
  if not sequence then
    error({ err = 'HOURHAND_WRONGTYPE ' .. SEQ .. ' is not ours: expected a number' })
  end
  return sequence
end
local globals_checked = false
local function flush()
  if not globals_checked then
    for _, key in ipairs({ JOBS, PAST, RUNNING, RECALLS, IDS, TOTALS, SIZES, SESSIONS, HOLDERS, LOGS, META }) do
      expect('hash', key)
    end
    for _, key in ipairs({ MEMORY, ORPHANS, DIRT }) do
      expect('zset', key)
    end
    globals_checked = true
  end
  for _, s in ipairs(stages) do
    if s.type == 'zset' then
      expect('zset', s.key)
    end
  end
  for _, s in ipairs(stages) do
    if s.first then
      redis.call('ZREMRANGEBYRANK', s.key, 0, s.first - 1)
    end
    chunked(s.type == 'hash' and 'HDEL' or 'ZREM', s.key, s.del)
    chunked(s.type == 'hash' and 'HSET' or 'ZADD', s.key, s.set)
    for field, number in pairs(s.add) do
      redis.call('HINCRBY', s.key, field, string.format('%.0f', number))
    end
  end
  staged, stages = {}, {}
end
local function hmget(key, fields)
  local values = {}
  for from = 1, #fields, CHUNK do
    local part = redis.call('HMGET', key, unpack(fields, from, math.min(from + CHUNK - 1, #fields)))
    for i = 1, #part do
      values[from + i - 1] = part[i]
    end
  end
  return values
end
local LEASE = '^(%S+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%S+) (%S+) (%a) (%d+) (.*)$'
local function lease_parse(rid, text)
  local session, token, attempt, max, crashes, due, order, claimed, member, queue, kind, priority, bytes, id =
    string.match(text, LEASE)
  if not session then
    return nil
  end
  return {
    rid = rid, session = session, token = token, attempt = tonumber(attempt), max = tonumber(max),
    crashes = tonumber(crashes), due = due, order = order, claimed = claimed, member = member, queue = queue, kind = kind,
    priority = priority, record_bytes = tonumber(bytes), id = id,
  }
end
local function drop_empty_holders(sessions)
  for session in pairs(sessions) do
    if tonumber(redis.call('HGET', HOLDERS, session) or '0') <= 0 then
      redis.call('HDEL', HOLDERS, session)
    end
  end
end
local function member_long(order, rid, attempt, crashes)
  return order .. rid .. attempt .. '.' .. crashes
end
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
local PART = { h = 1, n = 2, l = 3 }
local function part_of(priority, crashes)
  if crashes >= 2 then
    return 4
  end
  return PART[priority] or 2
end
local PAST_HEADER = '^(%a) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%d+) (%d+)\n(%d+):()'
local EVENTS_FIRST, EVENTS_LAST = 10, 40
local function past_parse(text)
  local state, attempt, max, crashes, due, order, bytes, expire, forget, session, token, events, length, at =
    string.match(text, PAST_HEADER)
  if not state then
    return nil
  end
  return {
    state = state, attempt = tonumber(attempt), max = tonumber(max), crashes = tonumber(crashes), due = due,
    order = order, bytes = tonumber(bytes), expire = expire, forget = forget, session = session, token = token,
    events = tonumber(events), result = string.sub(text, at, at + length - 1), tail = string.sub(text, at + length + 1),
  }
end
local function past_event(past, event)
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
  past.events = past.events + 1
  past.tail = tail .. #event .. ':' .. event .. ','
end
local function past_text(past)
  return past.state .. ' ' .. past.attempt .. ' ' .. past.max .. ' ' .. past.crashes .. ' ' .. past.due .. ' '
    .. past.order .. ' ' .. past.bytes .. ' ' .. past.expire .. ' ' .. past.forget .. ' ' .. past.session .. ' '
    .. past.token .. ' ' .. past.events .. '\n' .. #past.result .. ':' .. past.result .. ',' .. past.tail
end
local function past_fresh(max, crashes, due, order)
  return {
    state = 'w', attempt = 0, max = max, crashes = crashes, due = due, order = order, bytes = 0, expire = '0', forget = '0',
    session = '-', token = '0', events = 0, result = '', tail = '',
  }
end
local function past_note(past, word, runner, reason, message)
  past_event(past, 'E' .. past.attempt .. '\31' .. NOW_US .. '\31' .. word .. '\31' .. (runner or '') .. '\31'
    .. (reason or '') .. '\31' .. (message or ''))
end
local function lanes_read(at)
  local lanes, by_name = {}, {}
  local count = tonumber(ARGV[at])
  for i = 1, count do
    local queue, kind = ARGV[at + 2 * i - 1], ARGV[at + 2 * i]
    local lane = { queue = queue, kind = kind, name = queue .. ':' .. kind, words = queue .. ' ' .. kind, running = 0 }
    for part = 1, 7 do
      lane[part] = KEYS[GLOBALS + 7 * (i - 1) + part]
    end
    lanes[i], by_name[lane.name] = lane, lane
  end
  return lanes, by_name, at + 2 * count + 1
end
local heads = {}
local function wait_in(key, lane, due, member)
  zadd(key, due, member)
  local head = heads[key]
  local number = tonumber(due)
  if not head then
    local first = redis.call('ZRANGE', key, 0, 0, 'WITHSCORES')
    heads[key] = { lane = lane, before = tonumber(first[2]), due = number }
  elseif number < head.due then
    head.due = number
  end
end
local function publish_heads()
  for _, head in pairs(heads) do
    if not head.before or head.due < head.before then
      redis.pcall('PUBLISH', WAKE, 'due ' .. head.lane .. ' ' .. string.format('%.0f', head.due))
    end
  end
  heads = {}
end
local PAST_HEADER = '^(%a) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%d+) (%S+) (%d+) (%d+)\n(%d+):()'
local EVENTS_FIRST, EVENTS_LAST = 10, 40
local function past_parse(text)
  local state, attempt, max, crashes, due, order, bytes, expire, forget, session, token, events, length, at =
    string.match(text, PAST_HEADER)
  if not state then
    return nil
  end
  return {
    state = state, attempt = tonumber(attempt), max = tonumber(max), crashes = tonumber(crashes), due = due,
    order = order, bytes = tonumber(bytes), expire = expire, forget = forget, session = session, token = token,
    events = tonumber(events), result = string.sub(text, at, at + length - 1), tail = string.sub(text, at + length + 1),
  }
end
local function past_event(past, event)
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
  past.events = past.events + 1
  past.tail = tail .. #event .. ':' .. event .. ','
end
local function past_text(past)
  return past.state .. ' ' .. past.attempt .. ' ' .. past.max .. ' ' .. past.crashes .. ' ' .. past.due .. ' '
    .. past.order .. ' ' .. past.bytes .. ' ' .. past.expire .. ' ' .. past.forget .. ' ' .. past.session .. ' '
    .. past.token .. ' ' .. past.events .. '\n' .. #past.result .. ':' .. past.result .. ',' .. past.tail
end
local function past_fresh(max, crashes, due, order)
  return {
    state = 'w', attempt = 0, max = max, crashes = crashes, due = due, order = order, bytes = 0, expire = '0', forget = '0',
    session = '-', token = '0', events = 0, result = '', tail = '',
  }
end
local function past_note(past, word, runner, reason, message)
  past_event(past, 'E' .. past.attempt .. '\31' .. NOW_US .. '\31' .. word .. '\31' .. (runner or '') .. '\31'
    .. (reason or '') .. '\31' .. (message or ''))
end
local DONE = { c = 5, x = 6, d = 7 }
local AGES = ':age'
local ID_COST, PAST_COST = 200, 128
local function done_member(past, rid, id)
  local member = rid .. ':' .. past.bytes .. ':' .. past.expire
  if id ~= '' then
    member = member .. ':' .. past.due .. ':' .. past.forget .. ':' .. id
  end
  return member
end
local function done_parse(member)
  local rid, bytes, expire, at = string.match(member, '^(%d+):(%d+):(%d+)()')
  if not rid then
    return nil
  end
  local due, forget, id = string.match(member, '^:(%d+):(%d+):(.*)$', at)
  return { rid = rid, bytes = tonumber(bytes), expire = tonumber(expire), due = due, forget = forget, id = id or '' }
end
local logs_kept = nil
local function drop_logs(rid)
  if logs_kept == nil then
    logs_kept = redis.call('HLEN', LOGS) > 0
  end
  local attempts = logs_kept and redis.call('HGET', LOGS, rid)
  if attempts then
    for attempt in string.gmatch(string.match(attempts, '^[^\n]*'), '%d+') do
      hdel(LOGS, rid .. ':' .. attempt)
    end
    hdel(LOGS, rid)
  end
end
local function drop_id(queue, id, rid, state, due, forget)
  if id == '' then
    return 0
  end
  local field = queue .. '/' .. id
  if redis.call('HGET', IDS, field) ~= rid then
    return 0
  end
  if state and tonumber(forget) > NOW_MS then
    hset(IDS, field, '~' .. state .. ' ' .. due .. ' ' .. forget)
    if not redis.call('ZSCORE', MEMORY, field) then
      hincr(META, 'id_bytes', 2 * #field + ID_COST)
    end
    zadd(MEMORY, forget, field)
    return 1
  end
  hdel(IDS, field)
  return 0
end
local function drop_done(key, queue, state, member, entry)
  zrem(key, member)
  hdel(JOBS, entry.rid)
  hdel(PAST, entry.rid)
  hincr(SIZES, queue .. ':' .. state, -entry.bytes)
  drop_logs(entry.rid)
  return drop_id(queue, entry.id, entry.rid, state, entry.due or '0', entry.forget or '0')
end
local finished = {}
local function finish_batch(key, queue, state, policy)
  local batch = finished[key]
  if not batch then
    batch = { key = key, queue = queue, state = state, added = 0, bytes = 0, ids = 0, dropped = 0, age = policy.age or -1, stage = stage(key, 'zset').set }
    finished[key] = batch
  end
  batch.policy = policy
  if (policy.age or -1) ~= batch.age then
    batch.age = 'm'
  end
  return batch
end
local function finish(lane, job, past, state, policy)
  past.state, past.expire, past.forget = state, policy.expire, policy.forget
  past.bytes = job.record_bytes + #past.tail + #past.result + PAST_COST
  local batch = finish_batch(lane[DONE[state]], job.queue, state, policy)
  if policy.nothing then
    if state == 'd' and policy.age ~= 0 then
      batch.dropped = batch.dropped + 1
    end
    hdel(JOBS, job.rid)
    hdel(PAST, job.rid)
    drop_logs(job.rid)
    batch.ids = batch.ids + drop_id(job.queue, job.id, job.rid, state, past.due, past.forget)
    return false
  end
  batch.added, batch.bytes = batch.added + 1, batch.bytes + past.bytes
  zadd(batch.key, NOW_TEXT, done_member(past, job.rid, job.id))
  hset(PAST, job.rid, past_text(past))
  return true
end
local function count_dropped(batch)
  if batch.dropped > 0 then
    hincr(TOTALS, batch.queue .. ':dropped', batch.dropped)
    batch.dropped = 0
  end
end
local function finish_counts()
  for _, batch in pairs(finished) do
    if batch.bytes > 0 then
      hincr(SIZES, batch.queue .. ':' .. batch.state, batch.bytes)
    end
    count_dropped(batch)
  end
end
local function trim_memory(bytes_max, added)
  local bytes = tonumber(redis.call('HGET', META, 'id_bytes') or '0')
  if bytes <= bytes_max then
    return
  end
  for _, field in ipairs(redis.call('ZRANGE', MEMORY, 0, 2 * added + 9)) do
    if bytes <= bytes_max then
      break
    end
    bytes = bytes - (2 * #field + ID_COST)
    zrem(MEMORY, field)
    hincr(META, 'id_bytes', -(2 * #field + ID_COST))
    local value = redis.call('HGET', IDS, field)
    if value and string.sub(value, 1, 1) == '~' then
      hdel(IDS, field)
    end
  end
end
local function trim_done(batch)
  local policy, name = batch.policy, batch.queue .. ':' .. batch.state
  local age = redis.call('HGET', SIZES, name .. AGES)
  if age ~= 'm' and age ~= tostring(batch.age) then
    hset(SIZES, name .. AGES, age and 'm' or tostring(batch.age))
  end
  local over = policy.count and redis.call('ZCARD', batch.key) - policy.count or 0
  local bytes = tonumber(redis.call('HGET', SIZES, name) or '0')
  local bytes_max = policy.bytes or math.huge
  if over <= 0 and bytes <= bytes_max then
    return
  end
  local dropped, gone = 0, 0
  local jobs, pasts, match = stage(JOBS, 'hash').del, stage(PAST, 'hash').del, string.match
  local n = #jobs
  for _, member in ipairs(redis.call('ZRANGE', batch.key, 0, math.min(2 * batch.added + 9, CHUNK - 1))) do
    if over <= 0 and bytes <= bytes_max then
      break
    end
    local rid, size, expire, rest = match(member, '^(%d+):(%d+):(%d+)(:?)')
    size = tonumber(size) or 0
    if batch.state == 'd' and rid and tonumber(expire) > NOW_MS then
      batch.dropped = batch.dropped + 1
    end
    bytes, dropped, over, gone = bytes - size, dropped + size, over - 1, gone + 1
    if rid then
      n = n + 1
      jobs[n], pasts[#pasts + 1] = rid, rid
      drop_logs(rid)
    end
    if rest == ':' then
      local entry = done_parse(member)
      batch.ids = batch.ids + drop_id(batch.queue, entry.id, rid, batch.state, entry.due or '0', entry.forget or '0')
    end
  end
  stage(batch.key, 'zset').first = gone > 0 and gone or nil
  hincr(SIZES, name, -dropped)
  count_dropped(batch)
end
local function retain()
  local remembered, memory_bytes = 0, math.huge
  for _, batch in pairs(finished) do
    if batch.added > 0 then
      trim_done(batch)
    end
    remembered = remembered + batch.ids
    memory_bytes = math.min(memory_bytes, batch.policy.memory_bytes)
  end
  flush()
  if remembered > 0 then
    trim_memory(memory_bytes, remembered)
    flush()
  end
  finished = {}
end
local function policy_read(at)
  local policy = {
    age = tonumber(ARGV[at]), count = tonumber(ARGV[at + 1]), bytes = tonumber(ARGV[at + 2]),
    memory_age = tonumber(ARGV[at + 3]), memory_bytes = tonumber(ARGV[at + 4]),
  }
  policy.nothing = policy.age == 0 or policy.count == 0 or policy.bytes == 0
  policy.expire = policy.age and digits(NOW_MS + policy.age) or '9000000000000000'
  policy.forget = digits(NOW_MS + policy.memory_age)
  return policy
end
local CRASHES_MAX, PER_ITEM = 3, 4
local lanes, _, at = lanes_read(1)
local dead_policy, cancelled_policy = policy_read(at), policy_read(at + 5)
local first = at + 10
local rids = {}
for i = first, #ARGV, PER_ITEM do
  rids[#rids + 1] = ARGV[i + 1]
end
local leases, pasts, recalls = hmget(RUNNING, rids), hmget(PAST, rids), hmget(RECALLS, rids)
local runners = {}
local function runner_of(session)
  if not runners[session] then
    local known = redis.call('HGET', SESSIONS, session)
    runners[session] = known and string.match(known, '^[^\31]*\31([^\31]*)') or ''
  end
  return runners[session]
end
local ready, dead, cancelled, stale, held_by, seen = 0, 0, 0, 0, {}, {}
local function reclaim(lease, lane, past, recall)
  hdel(RUNNING, lease.rid)
  hdel(RECALLS, lease.rid)
  hincr(TOTALS, lease.queue .. ':running', -1)
  hincr(HOLDERS, lease.session, -1)
  held_by[lease.session] = true
  past = past or past_fresh(lease.max, lease.crashes, lease.due, lease.order)
  past.session, past.token, past.max, past.due = '-', '0', lease.max, lease.due
  local started = tonumber(lease.due) <= NOW_MS
  if started then
    past.attempt, past.crashes = lease.attempt, lease.crashes + 1
    past_note(past, 'reclaimed', runner_of(lease.session), 'lost', 'its runner went away')
    hincr(TOTALS, lease.queue .. ':failed', 1)
  end
  if recall == lease.session .. ' ' .. lease.token .. ' c' then
    past_note(past, 'cancelled')
    finish(lane, lease, past, 'x', cancelled_policy)
    cancelled = cancelled + 1
  elseif started and (past.crashes >= CRASHES_MAX or past.attempt >= lease.max) then
    local why = past.crashes >= CRASHES_MAX and past.crashes .. ' runners went away while they had it'
      or 'its runner went away in its last attempt'
    past_note(past, 'dead', '', 'lost', why)
    finish(lane, lease, past, 'd', dead_policy)
    dead = dead + 1
  else
    hset(PAST, lease.rid, past_text(past))
    wait_in(lane[part_of(lease.priority, past.crashes)], lane.name, past.due,
      member_long(past.order, lease.rid, past.attempt, past.crashes))
    ready = ready + 1
  end
end
for n, rid in ipairs(rids) do
  local i = first + PER_ITEM * (n - 1)
  local lease = leases[n] and lease_parse(rid, leases[n])
  local lane = lanes[tonumber(ARGV[i])]
  if lease and not seen[rid] and lease.session == ARGV[i + 2] and lease.token == ARGV[i + 3]
    and lease.queue == lane.queue and lease.kind == lane.kind then
    seen[rid] = true
    reclaim(lease, lane, pasts[n] and past_parse(pasts[n]), recalls[n])
  else
    stale = stale + 1
  end
end
finish_counts()
flush()
drop_empty_holders(held_by)
retain()
publish_heads()
return { ready, dead, cancelled, stale }
