-- Applies the rows of an outbox table, and records their results: apply_rows.lua and apply_changes.lua.
--
-- KEYS  the globals; seven for each lane (see includes/lanes.lua); the entries of the bucket of results; a once key, which only
--       the caller uses, to wait for replicas
-- ARGV  the name of that bucket; lanes; the retention of cancelled jobs (see includes/finish.lua); then for each row: its
--       page of results, `seq/created`, what it waits for (none, prefetch or lease), and its action with its arguments:
--         `enqueue`, its rule for the id, and the eleven arguments of a job (see work/enqueue.lua)
--         `cancel`, queue, id, the record id in it or '', kinds separated by spaces, 1 if it applies only after a change,
--           the message of its event
--         `reschedule`, the same six, the due time (`+<ms>` or `@<ms>`), 1 if it postpones no job
-- Returns for each row its result; `conflict state due_ms`; `deadline ms`; or `busy`
-- Errors HOURHAND_INVALID: an invalid job or due time. Then nothing is written.
--- @include globals
--- @include arguments
--- @include lanes
--- @include job_reader
--- @include row_rules
--- @include row_results

local results = new_row_results(arguments.text(), KEYS[#KEYS - 1])
local lanes, lanes_by_name = lanes_read(arguments)
local policy = policy_read(arguments)

local function read_rows()
  local read_job = new_job_reader(lanes, new_key_lines(), NOW_MS)
  local rows = {}
  while arguments.remain() do
    local page, id, waits_for, action = arguments.texts(4)
    local row = { number = #rows + 1, page = page, id = id, waits_for = waits_for, action = action }
    if action == 'enqueue' then
      local id_rule = arguments.text()
      row.job = read_job(0, arguments)
      row.job.id_rule = id_rule
      row.is_last_job = row.job.gate and string.sub(row.job.gate, 1, 2) == 'b/'
      row.field = row.job.lane.queue .. '/' .. row.job.id
    else
      row.queue, row.job_id, row.named_rid, row.kinds = arguments.texts(4)
      row.only_after_change = arguments.text() == '1'
      row.message = arguments.text()
      row.field = row.queue .. '/' .. row.job_id
    end
    if action == 'reschedule' then
      row.due = due_read(arguments.text())
      row.only_sooner = arguments.text() == '1'
    end
    rows[row.number] = row
  end
  return rows
end

-- Sorts rows into rounds, each of which is written once: its enqueues, and then its cancels and reschedules. The enqueues
-- keep their order, and so do the rows of each job.
--
-- A round decides its enqueues together, so none of them can wait for a busy one. The enqueues of an id share a round only
-- while they have the same rules, because then all of them are busy, or none is. The last job of a batch begins a round.
local function rounds_of(rows)
  local rounds = {}
  local first_round_of = {}
  local last_rules_of = {}
  local last_with_enqueue = 1
  for _, row in ipairs(rows) do
    local number = first_round_of[row.field] or 1
    local rules = row.job and row.job.on_conflict .. ' ' .. row.job.id_rule
    if row.job then
      if (last_rules_of[row.field] or rules) ~= rules then
        number = number + 1
      end
      number = math.max(number, last_with_enqueue, row.is_last_job and #rounds + 1 or 1)
      last_with_enqueue = number
    end
    rounds[number] = rounds[number] or { enqueues = {}, changes = {} }
    table.insert(row.job and rounds[number].enqueues or rounds[number].changes, row)
    first_round_of[row.field] = row.job and number or number + 1
    last_rules_of[row.field] = rules
  end
  return rounds
end

local rounds = rounds_of(read_rows())
results.check()
return apply_rounds(rounds, results, lanes_by_name, policy)
