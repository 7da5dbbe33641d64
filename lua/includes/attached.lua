-- What is attached to a job: the logs and the journals of its attempts.
--
-- KEY.logs and KEY.journals have the same form. The first line under a record id lists numbers, and each entry is under `record
-- id:number`.
local hashes_in_use = nil

-- Calls `visit(hash, record id, fields of its entries)` for each list of up to 1,000 jobs. Jobs without any cost one
-- command for each hash that is not empty. Foreign data is skipped here.
local function each_attached(rids, visit)
  if not hashes_in_use then
    hashes_in_use = {}
    for _, key in ipairs({ KEY.logs, KEY.journals }) do
      local entries = redis.pcall('HLEN', key)
      hashes_in_use[#hashes_in_use + 1] = type(entries) == 'number' and entries > 0 and key or nil
    end
  end
  for _, key in ipairs(rids[1] and hashes_in_use or {}) do
    for n, list in ipairs(redis.call('HMGET', key, unpack(rids))) do
      if list then
        local fields = {}
        for number in string.gmatch(string.match(list, '^[^\n]*'), '%d+') do
          fields[#fields + 1] = rids[n] .. ':' .. number
        end
        visit(key, rids[n], fields)
      end
    end
  end
end

-- The bytes of logs and journals by record id, for the jobs that have any.
local function attached_bytes(rids)
  local bytes = {}
  each_attached(rids, function(key, rid, fields)
    for _, field in ipairs(fields) do
      bytes[rid] = (bytes[rid] or 0) + redis.call('HSTRLEN', key, field)
    end
  end)
  return bytes
end
