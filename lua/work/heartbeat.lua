#!lua flags=allow-oom
-- heartbeat: shows that a session is alive, and reports what has changed. It also forgets rates and batches that are over.
--
-- KEYS  the globals, then for each lane its due indexes: high, normal, low, suspects
-- ARGV  session, the text about its runner (`name \31 JSON`), the highest beat that the session knows (0 for
--       none), after how many ms without a heartbeat runners count as away, then the queue of each lane
-- Returns { now_us, beat, beat before this call or '', a number of the sequence, the store's name or '', {
--       session, `beat beat_ms \31 info` or '', ... }, { record id, `token action`, ... }, the earliest due_ms in these
--       lanes or '', how many leases there are, how many lanes are listed, when a schedule wants to be looked after or
--       '', the last time without any runner as `from_ms to_ms` or '', the version of the canaries }.
--       The first list has every session that is registered or has a lease, the second
--       this session's recalls. Paused queues and indexes with foreign data are skipped, as in a claim.
-- Error HOURHAND_LAYOUT with the number of the data's layout, when that is another one. Then nothing is written.
--
-- The beat of a registered session counts up here and with each claim that takes jobs. If it is lower than the runner
-- knows, the store has lost data. Then it does not count up, so that a lost answer hides nothing. A first beat is the
-- time, so a session that was deleted by hand never returns to an earlier beat. The number of the sequence shows a loss
-- of data even if the session itself is lost.
--- @include globals
--- @include clock
--- @include flush
--- @include session

local ARGS, RECALLS_STEP, RESTS_STEP = 4, 5000, 200
local session, info, told = ARGV[1], ARGV[2], tonumber(ARGV[3])
local meta = redis.call('HMGET', KEY.meta, 'store_id', 'layout', 'schedules_ms', 'lived_ms', 'away', 'canaries_version')
check_layout(meta[2])

local old = redis.call('HGET', KEY.sessions, session)
local before = old and tonumber(string.match(old, '^(%d+) '))
local beat = NOW_MS
if before then
  beat = before < told and before or before + 1
end
local number = sequence_read() + 1
hset(KEY.sessions, session, session_text(beat, digits(NOW_MS) .. '\31' .. info))
if meta[2] ~= LAYOUT then
  hset(KEY.meta, 'layout', LAYOUT)
end
-- The rule is that of runner/crates/store/src/records/schedules.rs (`away_after`).
local lived, away = tonumber(meta[4] or ''), meta[5] or ''
local is_first_heartbeat = not lived and away == ''
if is_first_heartbeat or lived and NOW_MS - lived > tonumber(ARGV[4]) then
  away = digits(lived or 0) .. ' ' .. NOW_TEXT
  hset(KEY.meta, 'away', away)
end
hset(KEY.meta, 'lived_ms', NOW_TEXT)
flush()
sequence_write(number)

local sessions = redis.call('HGETALL', KEY.sessions)
local known = {}
for i = 1, #sessions, 2 do
  known[sessions[i]] = true
end
for _, holder in ipairs(redis.call('HKEYS', KEY.holders)) do
  if not known[holder] then
    sessions[#sessions + 1] = holder
    sessions[#sessions + 1] = ''
  end
end

local recalls = {}
if redis.call('HLEN', KEY.recalls) > 0 then
  local all = redis.call('HSCAN', KEY.recalls, '0', 'COUNT', RECALLS_STEP)[2]
  for i = 1, #all, 2 do
    local owner, rest = string.match(all[i + 1], '^(%S+) (.*)$')
    if owner == session then
      recalls[#recalls + 1] = all[i]
      recalls[#recalls + 1] = rest
    end
  end
end

-- This comes after the first write. Foreign data stops claims and lists, which report it. Here it is skipped.
local next_due, listed = nil, redis.pcall('SCARD', KEY.lanes)
local paused = #ARGV > ARGS and redis.pcall('SMISMEMBER', KEY.paused, unpack(ARGV, ARGS + 1)) or {}
for i = 1, #ARGV - ARGS do
  for part = 1, paused[i] == 1 and 0 or 4 do
    local key = KEYS[GLOBALS + 4 * (i - 1) + part]
    local keyed = string.sub(key, -4, -2) == '.-:' and string.match(key, 'due:([^:]+:[^:]+):%a$')
    local found = not keyed and redis.pcall('ZRANGE', key, '0', '0', 'WITHSCORES')
    local head = found and not found.err and tonumber(found[2]) or keyed and gates().head(keyed, part)
    if head and (not next_due or head < next_due) then
      next_due = head
    end
  end
end
local rates_over = redis.pcall('ZCOUNT', KEY.rests, '-inf', NOW_US)
if type(rates_over) == 'number' and rates_over > 0 then
  gates().rates.sweep(RESTS_STEP)
end
return { NOW_US, digits(beat), before and digits(before) or '', digits(number), meta[1] or '',
  sessions, recalls, next_due and digits(math.max(next_due, 0)) or '', redis.call('HLEN', KEY.running),
  type(listed) == 'number' and listed or 0, meta[3] or '', away, meta[6] or 0 }
