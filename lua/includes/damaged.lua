-- Damaged entries of indexes, which are kept for people to look at: see lua/README.md.
--- @include clock
--- @include stage

-- Stages the copy of an entry. `where` is KEY.orphans or KEY.malformed, and `origin` names its lane or index.
local function keep_damaged(where, origin, score, member)
  zadd(where, NOW_TEXT, origin .. ' ' .. score .. ' ' .. member)
end
