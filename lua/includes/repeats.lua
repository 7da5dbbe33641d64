-- The rule for a job without on_conflict whose id is taken. runner/crates/store/src/work/repeats.rs explains it.
--- @include clock
--- @include metadata
--- @include record

local repeats = {}

function repeats.digest_of(kind, payload)
  return string.sub(redis.sha1hex(payload and kind .. ' ' .. payload or kind), 1, 16)
end

-- What the rule needs of a job with this record, state and marks; '' for a damaged record.
function repeats.summary_of(record, letter, marks)
  local job = record_parse('', record or '')
  if not job then
    return ''
  end

  local kind, payload = kind_and_payload(record)
  local is_hand_over = meta_value(meta_in(job.options), 'hourhand.parent') == job.queue .. '/' .. job.id
  local ended_us = letter == 'x' and marks.cancelled_us or letter == 'd' and marks.dead_us
  local ended_ms = digits(math.floor((tonumber(ended_us) or 0) / 1000))
  return ended_ms .. (marks.started and '.1.' or '.0.') .. repeats.digest_of(kind, not is_hand_over and payload)
end

-- The answer to a new job, as job_reader.lua returns it: created, kept or conflict. The other arguments describe the job that has its id.
function repeats.answer(job, letter, is_being_cancelled, summary)
  local TRANSIT_MS_MAX = 10000

  local ended_ms, started, digest = string.match(summary, '^(%d+)%.(%d)%.(%x+)$')
  if not digest then
    return 'kept'
  elseif letter == 'x' or letter == 'd' then
    ended_ms = math.min(tonumber(ended_ms), NOW_MS)
  else
    ended_ms = is_being_cancelled and NOW_MS or math.huge
  end

  local is_after_end = job.accepted >= ended_ms
  -- The time of a follow-up job is the store's own, even if it comes from another shard.
  local transit_ms = job.is_follow_up and 0 or TRANSIT_MS_MAX
  local is_surely_after_end = job.accepted >= math.min(ended_ms + transit_ms, NOW_MS)
  local is_equal = digest == repeats.digest_of(job.lane.serves, job.payload) or digest == repeats.digest_of(job.lane.serves)
  if is_surely_after_end and letter == 'x' and started == '0' then
    return 'created'
  end
  return not is_after_end and is_equal and 'kept' or 'conflict'
end

-- The same for the job of an outbox row. `marks` are those of the job that has its id.
function repeats.answer_to_row(job, letter, is_being_cancelled, summary, marks)
  local without_age = { lane = job.lane, payload = job.payload, accepted = NOW_MS }
  local answer = repeats.answer(without_age, letter, is_being_cancelled, summary)
  local is_too_early = job.accepted < math.floor((marks.cancelled_directly_us or 0) / 1000)
  return answer == 'created' and is_too_early and 'conflict' or answer
end
