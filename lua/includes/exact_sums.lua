-- Sums of whole numbers of 64 bits, which Lua's numbers can't hold.

-- Parses a whole number of 64 bits into two halves of the same sign, in units of 10^9 and 1, each exact in a double.
-- Returns nothing for other text.
local function halves(text)
  local sign, number = string.match(text, '^(%-?)(%d+)$')
  if not sign or #number > 19 then
    return nil
  end
  local high, low = tonumber(string.sub(number, 1, -10)) or 0, tonumber(string.sub(number, -9))
  local last = sign == '-' and 854775808 or 854775807
  if high > 9223372036 or (high == 9223372036 and low > last) then
    return nil
  end
  if sign == '-' then
    -- Not a minus alone, which would make a zero that prints as -0.
    return 0 - high, 0 - low
  end
  return high, low
end

-- The exact sum of two whole numbers, as text; nothing when the first is no number, or the sum exceeds 64 bits.
local function add_exactly(text, by)
  local high, low = halves(text)
  if not high then
    return nil
  end
  local by_high, by_low = halves(by)
  high, low = high + by_high, low + by_low
  if low >= 1000000000 then
    high, low = high + 1, low - 1000000000
  elseif low <= -1000000000 then
    high, low = high - 1, low + 1000000000
  end
  if high > 0 and low < 0 then
    high, low = high - 1, low + 1000000000
  elseif high < 0 and low > 0 then
    high, low = high + 1, low - 1000000000
  end
  local negative = high < 0 or low < 0
  if negative then
    high, low = 0 - high, 0 - low
  end
  local sum = high > 0 and string.format('%.0f%09.0f', high, low) or string.format('%.0f', low)
  sum = (negative and '-' or '') .. sum
  return halves(sum) and sum
end
