-- The list of a job's logs: the value of `logs` under its record id. lua/README.md has its format.
--- @include clock
--- @include stage

local LIFE = 1000000

local function logs_read(rid)
  local numbers, progress = string.match(redis.call('HGET', KEY.logs, rid) or '', '^([^\n]*)\n?(.*)$')
  local list = { rid = rid, numbers = {}, latest = 0, progress = progress }
  for number in string.gmatch(numbers, '%d+') do
    table.insert(list.numbers, number)
    list.latest = math.max(list.latest, tonumber(number))
  end
  return list
end

-- Stages the list.
local function logs_list(list)
  hset(KEY.logs, list.rid, table.concat(list.numbers, ' ') .. (list.progress ~= '' and '\n' .. list.progress or ''))
end

-- Stages the mark of a requeue or a step, and the list.
local function logs_mark(logs)
  if logs.latest % LIFE > 0 then
    local opening = digits(logs.latest - logs.latest % LIFE + LIFE)
    table.insert(logs.numbers, opening)
    hset(KEY.logs, logs.rid .. ':' .. opening, '')
  end
  if #logs.numbers > 0 then
    logs_list(logs)
  end
end
