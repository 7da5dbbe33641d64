-- A place in the order of enqueues, which is also the id of a new record.
local function order_of(sequence)
  -- In two halves, because integers of 32 bits have a faster format.
  return string.format('%07d%07d', math.floor(sequence / 10000000), sequence % 10000000)
end
