-- The recorded results of the rows of outbox tables: see runner/crates/store/src/work/outbox_rows.rs.
--
-- They are entries of a bucket, called pages. lua/README.md has their format.
--- @include clock
--- @include flush
--- @include state

-- `key` has the entries of the bucket `name`.
local function new_row_results(name, key)
  local results = {}
  local pages = {}

  local function page_of(row)
    local page = pages[row.page]
    if not page then
      local stored = redis.call('HGET', key, row.page)
      local _, text = entry_parse(stored)
      page = { stored = stored, text = text or '', results = {}, new_lines = {} }
      for id, result in string.gmatch(page.text, '(%S+) (%S+)\n') do
        page.results[id] = result
      end
      pages[row.page] = page
    end
    return page
  end

  -- Whatever would keep a result from being written must show before a row is applied.
  function results.check()
    expect('hash', key)
    expect('hash', KEY.holdings)
    expect('zset', KEY.buckets)
    flush()
  end

  function results.get(row)
    return page_of(row).results[row.id]
  end

  function results.set(row, result)
    local page = page_of(row)
    if page.results[row.id] ~= result then
      page.results[row.id] = result
      table.insert(page.new_lines, row.id .. ' ' .. result .. '\n')
    end
  end

  -- Call this in place of `flush`.
  function results.flush()
    local bucket, version = nil, nil
    for field, page in pairs(pages) do
      if page.new_lines[1] then
        bucket = bucket or bucket_open(name, key)
        version = version or digits(sequence_read() + 1)
        page.text = page.text .. table.concat(page.new_lines)
        page.stored = bucket_put(bucket, field, page.stored, version, page.text)
        page.new_lines = {}
      end
    end
    if bucket then
      bucket_close(bucket)
    end
    flush()
    if version then
      sequence_write(tonumber(version))
    end
  end

  return results
end
