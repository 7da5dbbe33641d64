-- Writes what is staged, and brings the gates up to date.
--- @include clock
--- @include stage
--- @include gates

-- The globals are checked once: writes after the first may touch any of them.
local globals_checked = false
local function flush()
  if not globals_checked then
    for _, key in ipairs({ KEY.jobs, KEY.past, KEY.running, KEY.recalls, KEY.ids, KEY.totals, KEY.sizes, KEY.sessions, KEY.holders, KEY.logs, KEY.meta }) do
      expect('hash', key)
    end
    for _, key in ipairs({ KEY.memory, KEY.made, KEY.orphans, KEY.malformed }) do
      expect('zset', key)
    end
    -- A user who lacks one of these would leave half of a step. All take three arguments.
    for _, command in ipairs({ 'HSET', 'HDEL', 'HINCRBY', 'SADD', 'ZADD', 'ZREM', 'ZREMRANGEBYRANK' }) do
      if not redis.acl_check_cmd(command, KEY.seq, '0', '0') then
        error({ err = 'NOPERM in scripts this user may not run ' .. command })
      end
    end
    globals_checked = true
  end
  for _, s in ipairs(stages) do
    if s.type == 'zset' then
      expect('zset', s.key)
    end
  end
  local after = watch_gates()
  for _, s in ipairs(stages) do
    if s.first then
      redis.call('ZREMRANGEBYRANK', s.key, '0', digits(s.first - 1))
    end
    chunked(s.type == 'hash' and 'HDEL' or 'ZREM', s.key, s.del)
    chunked(s.type == 'hash' and 'HSET' or 'ZADD', s.key, s.set)
    for field, number in pairs(s.add) do
      redis.call('HINCRBY', s.key, field, digits(number))
    end
  end
  staged, stages = {}, {}
  if after then
    after()
  end
end
