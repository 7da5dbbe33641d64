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
local function part_of(priority, crashes)
  if crashes >= 2 then
    return 4
  end
  return priority == 'h' and 1 or priority == 'l' and 3 or 2
end
