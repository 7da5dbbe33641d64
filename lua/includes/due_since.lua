-- Since when waiting jobs are due, where none counts as due before its enqueue.
--- @include clock
--- @include member
--- @include record

-- The bytes that a script may read for this. Afterwards, only the first job of an index counts.
local since_budget = 8 * 1024 * 1024

-- The earliest such time of the ranks `at` to `last` of an index by due time. `read` takes an entry and its score, and
-- returns the job's due time and member. The first job decides, unless it was enqueued with a past time. Of many such jobs
-- it reads a sample, which gets denser towards the end, where the other jobs are.
local function due_since(index, at, last, read)
  local since = math.huge
  repeat
    local due, member = read(unpack(redis.call('ZRANGE', index, digits(at), digits(at), 'WITHSCORES')))
    due = tonumber(due)
    -- Only a past can have a due time before the enqueue.
    local rid = #member > 14 and due < NOW_MS and member_parse(member)
    local job = rid and record_parse(rid, redis.call('HGET', KEY.jobs, rid) or '')
    since = math.min(since, job and math.max(due, job.enqueued) or due)
    since_budget = since_budget - (job and job.bytes + 4096 or 0)
    at = at + 1 + math.floor((last - at) / 32)
  until since <= due or at > last or since_budget < 0
  return since
end
