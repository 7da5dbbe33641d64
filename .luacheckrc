-- The settings of `luacheck lua`. A file may use the names of what it includes, and no others. An include may also use
-- KEY and GLOBALS: the keys of its script by name, and how many come before those of lanes.
std = 'lua51'
read_globals = { 'redis', 'cjson', 'cmsgpack' }
globals = { 'KEYS', 'ARGV' }
max_line_length = 160
-- An inner name may hide an outer one, and a local may begin as nil.
ignore = { '4[123][123]', '311' }

local function add_included_names(path, names, seen)
  for line in io.lines(path) do
    local include = string.match(line, '^%-%-%- @include (%S+)')
    local included_path = include and 'lua/includes/' .. include .. '.lua'
    if include and not seen[include] then
      seen[include] = true
      for included_line in io.lines(included_path) do
        local declared = string.match(included_line, '^local function ([%w_]+)') or string.match(included_line, '^local ([%w_, ]+)')
        for name in string.gmatch(declared or '', '[%w_]+') do
          table.insert(names, name)
        end
      end
      add_included_names(included_path, names, seen)
    end
  end
  return names
end

for path in io.popen("find lua -name '*.lua'"):lines() do
  if string.find(path, '^lua/includes/') then
    -- What an include declares is used elsewhere.
    files[path] = { globals = add_included_names(path, { 'KEY', 'GLOBALS' }, {}), ignore = { '2[234]1', '211' } }
  else
    files[path] = { globals = add_included_names(path, {}, {}), ignore = { '211/KEY' } }
  end
end
-- It is made of the others, and has their unused functions too.
files['lua/enqueue.lua'].ignore = { '211' }
