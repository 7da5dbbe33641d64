-- The function with its results kept. The jobs of a call have much in common, so each text is made once.
local function memoized(make)
  local results = {}
  return function(input)
    results[input] = results[input] or make(input)
    return results[input]
  end
end
