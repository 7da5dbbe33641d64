-- Reads the metadata of a job. runner/crates/core/src/job/facts.rs lists the keys that Hourhand uses.

-- What the metadata of a job, a JSON array of pairs, has under a name.
local function meta_value(meta, name)
  if not (meta and string.find(meta, name, 1, true)) then
    return nil
  end

  local ok, pairs_of = pcall(cjson.decode, meta)
  for _, pair in ipairs(ok and type(pairs_of) == 'table' and pairs_of or {}) do
    if pair[1] == name then
      return pair[2]
    end
  end
end

-- The metadata in the options of a record.
local function meta_in(options)
  return string.match('\30' .. options, '\30m([^\30]*)')
end

-- What the metadata of a record has under a name.
local function record_value(record, name)
  local options = string.match(record or '', '^%d*\31[^\31]*\31[^\31]*\31[^\31]*\31%w+\31%w*\31([^\31]*)\31')
  return options and meta_value(meta_in(options), name)
end
