-- The globals: keys that every shard has, in the same order for most scripts. Scripts that change jobs get those of gates
-- and journals too (see gates.lua and journals.lua). The keys of lanes follow them.
local KEY = {
  seq = KEYS[1], jobs = KEYS[2], past = KEYS[3], running = KEYS[4], recalls = KEYS[5], ids = KEYS[6], memory = KEYS[7],
  lanes = KEYS[8], paused = KEYS[9], totals = KEYS[10], sizes = KEYS[11], sessions = KEYS[12], holders = KEYS[13],
  logs = KEYS[14], orphans = KEYS[15], malformed = KEYS[16], meta = KEYS[17], buckets = KEYS[18], holdings = KEYS[19], made = KEYS[20],
  lines = KEYS[21], open = KEYS[22], gates = KEYS[23], holds = KEYS[24], places = KEYS[25], rests = KEYS[26], members = KEYS[27],
  journals = KEYS[28], journal_ages = KEYS[29],
  -- The channel of wake-ups is always published to with pcall. A user without permission for it gets no error after the
  -- writes, and runners look for jobs every second anyway.
  wake = string.sub(KEYS[1], 1, -4) .. 'wake',
}
local GLOBALS = 29

-- For a user who may not use journals, the key of the sequence stands in their places.
if KEY.journals == KEY.seq then
  KEY.journals = nil
end
