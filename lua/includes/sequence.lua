-- The sequence, from which record ids and versions come. Its key also has the number of the layout, so that a script of
-- another layout fails before its first write.
--- @include clock
--- @include limits

local function fail_for_layout(found)
  error({ err = 'HOURHAND_LAYOUT ' .. found .. ' is the layout of the store, and this script needs ' .. LAYOUT })
end

-- `found` is the field `layout` of `meta`, which an empty store lacks.
local function check_layout(found)
  if found and found ~= LAYOUT and tonumber(found) then
    fail_for_layout(found)
  end
end

-- The last number of the sequence.
local function sequence_read()
  local text = redis.pcall('GET', KEY.seq)
  if not text then
    return 0
  end

  local layout, number = string.match(type(text) == 'string' and text or '', '^(%w-):?(%d+)$')
  if layout == LAYOUT then
    return tonumber(number)
  elseif layout == '' or layout == 'migrating' or tonumber(layout or '') then
    fail_for_layout(layout == '' and '1' or layout)
  end
  error({ err = 'HOURHAND_WRONGTYPE ' .. KEY.seq .. ' is not ours: expected ' .. LAYOUT .. ':NUMBER' })
end

local function sequence_write(number)
  redis.call('SET', KEY.seq, LAYOUT .. ':' .. digits(number))
end
