#!lua flags=allow-oom
-- logs: writes the logs and progress of running jobs. Each text replaces the attempt's earlier one.
--
-- KEYS  the globals
-- ARGV  for each log: record id, session, token, attempt, text, progress (`percent message`, or '' to keep the
--       earlier one)
-- Returns a string with one letter for each log: D done, S stale
--
-- A late log is refused, but not counted. The settlement that follows is counted. The logs of a job's last 20 attempts
-- are kept. lua/README.md has the formats of their list and of the progress.
--- @include globals
--- @include arguments
--- @include clock
--- @include flush
--- @include held_lease
--- @include logs

local ATTEMPTS_KEPT = 20
local answers, lists = {}, {}

-- Lists a log, unless it is listed. Returns its number.
local function number_for(list, attempt)
  local last = list.latest % LIFE
  local life = list.latest - last
  if attempt < last then
    -- The attempts have gone back without a mark, as when a snooze follows crashes.
    life = life + LIFE
  end
  local number, opening, place = digits(life + attempt), last == 0 and digits(list.latest), nil
  for i, known in ipairs(list.numbers) do
    if known == number then
      return number
    elseif known == opening then
      place = i
    end
  end
  if place then
    -- The first log after a requeue replaces its mark.
    hdel(KEY.logs, list.rid .. ':' .. table.remove(list.numbers, place))
  end
  table.insert(list.numbers, number)
  if #list.numbers > ATTEMPTS_KEPT then
    hdel(KEY.logs, list.rid .. ':' .. table.remove(list.numbers, 1))
  end
  list.latest, list.changed = life + attempt, true
  return number
end

local function write(lease, attempt, text, progress)
  local list = lists[lease.rid] or logs_read(lease.rid)
  lists[lease.rid] = list
  local number = number_for(list, tonumber(attempt))
  if progress ~= '' then
    list.progress = lease.session .. ' ' .. lease.token .. ' ' .. attempt .. ' ' .. NOW_US .. ' ' .. progress
  end
  if list.changed or progress ~= '' then
    logs_list(list)
  end
  hset(KEY.logs, lease.rid .. ':' .. number, text)
end

while arguments.remain() do
  local rid, session, token, attempt, log, progress = arguments.texts(6)
  local lease = held_lease(rid, session, token)
  if lease then
    write(lease, attempt, log, progress)
    answers[#answers + 1] = 'D'
  else
    answers[#answers + 1] = 'S'
  end
end
flush()
return table.concat(answers)
