-- Gives stored jobs the dates of the retention that is in force.
--
-- Each finished index is read once, in the order of the jobs' ends, and again from its start when the age changes.
-- runner/crates/sqlite/src/tables/finish/dates.rs has the same rules.
--- @include clock
--- @include stage
--- @include metadata
--- @include holders
--- @include done

local NEVER = 9000000000000000

-- The date for an entry of a finished index. `age` is nil without a limit.
local function date_in_force(entry, ended, state, age)
  -- AWAITED_RETENTION_MS in runner/crates/store/src/work/retention.rs.
  local AWAITED_MS = 120000

  local date = age and math.min(ended + age, NEVER) or NEVER
  if date >= entry.expire then
    return date
  elseif state == 'd' then
    return entry.expire
  end

  local awaited_until = ended + AWAITED_MS
  local job = awaited_until > math.max(date, NOW_MS) and stored(entry.rid)
  if job and meta_value(meta_in(job.options), 'hourhand.awaited') then
    return math.min(entry.expire, awaited_until)
  end
  return date
end

-- Stages a job's new date, which both its entry and its past have.
local function move_date(lane, state, member, entry, ended, date)
  local past = redis.call('HGET', KEY.past, entry.rid)
  hset(KEY.past, entry.rid, (string.gsub(past, '^(%a %d+ %d+ %d+ %d+ %d+ %d+ )%d+', '%1' .. digits(date))))

  entry.expire = digits(date)
  zrem(lane[DONE[state]], member)
  zadd(lane[DONE[state]], ended, done_member(entry, entry.rid, entry.id))
end

-- Stages the dates of the next `most` jobs of an index, and of others that ended in the same millisecond. Returns how
-- many it has read. It calls `drop` for each job whose new date has passed.
local function set_dates(lane, state, age, most, drop)
  local key, name = lane[DONE[state]], lane.done .. ':' .. state
  local age_text = age and digits(age) or '-1'
  local dated_age, dated_until = string.match(redis.call('HGET', KEY.sizes, name .. ':dated') or '', '^(%S+) (%d+)$')
  local after = '(' .. (dated_age == age_text and dated_until or '0')

  -- More jobs may end in the current millisecond.
  local page = redis.call('ZRANGEBYSCORE', key, after, '(' .. NOW_TEXT, 'WITHSCORES', 'LIMIT', 0, most)
  if #page == 0 then
    return 0
  elseif #page == 2 * most then
    page = redis.call('ZRANGEBYSCORE', key, after, page[#page], 'WITHSCORES')
  end

  local has_moved = false
  for i = 1, #page, 2 do
    local member, ended = page[i], page[i + 1]
    local entry = done_parse(member)
    local date = entry and date_in_force(entry, tonumber(ended), state, age)
    if entry and date ~= entry.expire then
      if date <= NOW_MS and state ~= 'd' then
        drop(lane, state, member, entry)
      else
        move_date(lane, state, member, entry, ended, date)
        has_moved = true
      end
    end
  end

  hset(KEY.sizes, name .. ':dated', age_text .. ' ' .. digits(tonumber(page[#page])))
  if has_moved then
    hset(KEY.sizes, name .. AGES, 'm')
  end
  return #page / 2
end
