-- `make reference` writes this file from runner/crates/core/src/job/facts.rs.

-- The most bytes of metadata, and the further room for hidden facts in a new job.
local META_MAX, HIDDEN_META_MAX = 4096, 1024
local HIDDEN_FACTS = {
  ['hourhand.awaited'] = true,
  ['hourhand.request'] = true,
  ['hourhand.completed_us'] = true,
  ['hourhand.unsure_us'] = true,
  ['hourhand.follows'] = true,
  ['hourhand.supersedes'] = true,
  ['hourhand.made_id'] = true,
  ['hourhand.stepped_us'] = true,
  ['hourhand.inbox'] = true,
  ['hourhand.conflict'] = true,
  ['hourhand.caller'] = true,
}
