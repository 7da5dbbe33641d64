#!lua
-- add_minute_counts: adds a runner's report to the counts of runs.
--
-- KEYS  those of the minutes in the report
-- ARGV  session, the number of its report, how many minutes are kept, the most kinds and the most sessions in a
--       minute, then for each key: its minute, its counts
-- Returns OK
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--
-- lua/README.md has the format of a minute. runner/crates/store/src/records/minutes.rs reads it.
--- @include clock

local ARGS, LINE = 5, '(%S+ %S+) ([^\n]*)\n'
local session, number, kept = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local kinds_max, reporters_max = tonumber(ARGV[4]), tonumber(ARGV[5])
local now = math.floor(NOW_MS / 60000)

-- The last reports of the other sessions; nil if this report was added before.
local function others(reports)
  local list = {}
  for name, last in string.gmatch(reports, '(%S+) (%d+)') do
    if name ~= session then
      list[#list + 1] = name .. ' ' .. last
    elseif tonumber(last) >= number then
      return nil
    end
  end
  return list
end

local function sum(known, more)
  local counts, texts = {}, {}
  for place, count in string.gmatch(known .. ' ' .. more, '(%d+):(%d+)') do
    counts[place] = (counts[place] or 0) + tonumber(count)
  end
  for place, count in pairs(counts) do
    texts[#texts + 1] = place .. ':' .. digits(count)
  end
  return table.concat(texts, ' ')
end

local function merge(known, more)
  local kinds, counts = {}, {}
  for kind, text in string.gmatch(known, LINE) do
    kinds[#kinds + 1], counts[kind] = kind, text
  end
  for kind, text in string.gmatch(more, LINE) do
    if not counts[kind] and #kinds >= kinds_max then
      kind = '(other) -'
    end
    if not counts[kind] then
      kinds[#kinds + 1] = kind
    end
    counts[kind] = sum(counts[kind] or '', text)
  end
  for i, kind in ipairs(kinds) do
    kinds[i] = kind .. ' ' .. counts[kind] .. '\n'
  end
  return table.concat(kinds)
end

local function minute_text(reports, lines)
  return table.concat(reports, ' ') .. '\n' .. lines
end

for i, key in ipairs(KEYS) do
  local minute, more = tonumber(ARGV[ARGS + 2 * i - 1]), ARGV[ARGS + 2 * i]
  if minute > now - kept and minute <= now + 1 then
    local reports, lines = string.match(redis.call('GET', key) or '', '^([^\n]*)\n(.*)$')
    local list = others(reports or '')
    if list then
      if #list < reporters_max then
        list[#list + 1] = session .. ' ' .. digits(number)
      end
      local text = minute_text(list, merge(lines or '', more))
      redis.call('SET', key, text, 'EX', digits((minute + kept) * 60 - math.floor(NOW_MS / 1000)))
    end
  end
end
return 'OK'
