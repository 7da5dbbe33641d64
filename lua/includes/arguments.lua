-- A cursor over the arguments of a script. Each call takes the next ones.
local arguments = { taken = 0 }

function arguments.texts(count)
  local first = arguments.taken + 1
  arguments.taken = arguments.taken + count
  return unpack(ARGV, first, arguments.taken)
end

function arguments.text()
  arguments.taken = arguments.taken + 1
  return ARGV[arguments.taken]
end

-- nil for an empty argument.
function arguments.number()
  return tonumber(arguments.text())
end

-- Takes a count, and returns the results of so many calls of `read(number from 1)`.
function arguments.list(read)
  local list = {}
  for number = 1, arguments.number() do
    list[number] = read(number)
  end
  return list
end

function arguments.remain()
  return arguments.taken < #ARGV
end
