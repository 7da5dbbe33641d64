-- The leases that claims write (see lua/README.md). Every job goes through this, so it makes few texts, and no pattern has to
-- look far.
--- @include clock
--- @include marks
--- @include member
-- Attempts, queue, kind and id of a record. Its priority is among its options.
local RECORD = '^(%d*)\31([^\31]*)\31([^\31]*)\31(\30?)([^\31]*)\31%w+\31%w*\31p?([hl]?)[^\31]*\31()'
-- The same from after the lane on, for the id alone. Generated ids begin with \30.
local ID = '^(\30?)([^\31]*)\31%w+\31%w*\31[^\31]*\31()'
local PRIORITIES = { 'h', 'n', 'l' }
local CLAIMED, sub, match = ' ' .. NOW_TEXT .. ' ', string.sub, string.match
-- Many records are of the same length.
local lengths = {}

-- What the record of a job says for its lease: attempts, priority, and its id if that was chosen. Also the length of the
-- record without its payload. nil if it is no record of this lane. `lane.cap` are the most attempts of any job.
-- `head` is the start of a record of this lane without attempts of its own.
local function read_header(lane, head, part, record)
  local max, priority = '', PRIORITIES[part]
  local generated, id, payload_at = nil, nil, nil
  if priority and sub(record, 1, #head) == head then
    generated, id, payload_at = match(record, ID, #head + 1)
  else
    local queue, kind = nil, nil
    max, queue, kind, generated, id, priority, payload_at = match(record, RECORD)
    if not max or queue ~= lane.queue or (kind == '' and queue or kind) ~= lane.kind then
      return nil
    end
  end
  if not id then
    return nil
  end
  if max == '' then
    max = lane.max
  end
  if lane.cap and tonumber(max) > lane.cap then
    max = digits(lane.cap)
  end
  return max, priority == '' and 'n' or priority, generated == '' and id or '', payload_at - 1
end

-- The texts for the lane of the last lease.
local last_lane, lane_head, lane_words = nil, nil, nil
-- The header that was read last in that lane. Jobs of one enqueue have the same, unless their ids were chosen.
local last_header, last_part, last_max, last_priority = nil, nil, nil, nil

-- The lease of a job; nil if it has no record of this lane. `lane.max` are the attempts of jobs without a setting.
-- Only offer.lua passes `restored`: the attempt, max, crashes, order and priority of a lease that the store has lost.
local function lease_text(session, token, lane, part, rid, member, due, record, restored)
  if not record then
    return nil
  elseif lane ~= last_lane then
    local queue, kind = lane.queue, lane.kind
    last_lane = lane
    last_part = nil -- The last header is of another lane.
    lane_head = '\31' .. queue .. '\31' .. (kind == queue and '' or kind) .. '\31'
    lane_words = ' ' .. queue .. ' ' .. kind .. ' '
  end

  local max, priority, id = last_max, last_priority, ''
  if part ~= last_part or sub(record, 1, #last_header) ~= last_header then
    local header_bytes = nil
    max, priority, id, header_bytes = read_header(lane, lane_head, part, record)
    if not max then
      return nil
    elseif id == '' then
      last_header, last_part, last_max, last_priority = sub(record, 1, header_bytes), part, max, priority
    end
  end

  local order, attempt, crashes = member, ' 1 ', ' 0 '
  if restored then
    attempt = ' ' .. restored.attempt .. ' '
    max = restored.max
    crashes = ' ' .. restored.crashes .. ' '
    order = restored.order
    priority = restored.priority
  elseif member ~= rid then
    local _, attempts, crashed = member_parse(member)
    order, attempt, crashes = sub(member, 1, 14), ' ' .. digits(attempts + 1) .. ' ', ' ' .. digits(crashed) .. ' '
  end
  local length = lengths[#record]
  if not length then
    length = ' ' .. digits(#record) .. ' '
    lengths[#record] = length
  end
  local marks = '-'
  if lane.only_gets_keys then
    marks = 'for_key'
  elseif member ~= rid then
    marks = marks_text_in(redis.call('HGET', KEY.past, rid))
  end
  return session .. ' ' .. digits(token) .. attempt .. max .. crashes .. due .. ' ' .. order .. CLAIMED .. marks
    .. ' ' .. member .. lane_words .. priority .. length .. id
end
