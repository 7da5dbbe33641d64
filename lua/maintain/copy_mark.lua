#!lua flags=allow-oom
-- copy_mark: notes the begin of a copy (see runner/crates/store/src/maintain/copy/line.rs).
--
-- `meta` has under `copied` the marks of copies from this store, the latest first, and under `mark:<mark>` the line of
-- a copy to this store.
--
-- KEYS  the globals
-- ARGV  the mark; `from` and how many are kept, or `to` and the marks that the source had before
-- Returns nothing for `from`; for `to` the line, and what is remembered of it (see import.lua)
--- @include globals

local mark = ARGV[1]
if ARGV[2] == 'from' then
  local marks = { mark }
  for before in string.gmatch(redis.call('HGET', META, 'copied') or '', '%S+') do
    if #marks < tonumber(ARGV[3]) then
      marks[#marks + 1] = before
    end
  end
  redis.call('HSET', META, 'copied', table.concat(marks, ' '))
  return {}
end

-- The line of a mark. The mark is used up by this.
local function line_of(before)
  local line = redis.call('HGET', META, 'mark:' .. before)
  if line then
    redis.call('HSET', META, 'mark:' .. before, '')
    return line ~= '' and line or nil
  elseif redis.call('HEXISTS', META, 'from:' .. before) == 1 then
    -- The first programs named the line after the source.
    redis.call('HSET', META, 'mark:' .. before, '')
    return before
  end
end

local line = nil
for i = 3, #ARGV do
  line = line or line_of(ARGV[i])
end
line = line or 'line ' .. mark
redis.call('HSET', META, 'mark:' .. mark, line)
return { line, redis.call('HGET', META, 'from:' .. line) or '' }
