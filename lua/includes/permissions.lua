-- A command that writes, if this user may not run it, and would leave half of a job. Redis 8.6 and newer want a valid number
-- of arguments, and all of these commands accept three.
local function forbidden_write(key)
  for _, command in ipairs({ 'SET', 'SADD', 'HSET', 'HDEL', 'HINCRBY', 'ZADD', 'ZREM' }) do
    if not redis.acl_check_cmd(command, key, '0', '0') then
      return command
    end
  end
end
