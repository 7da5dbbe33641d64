-- A whole number in base 36, as records have it; empty for 0. It makes one text, because each costs more than a digit.
local function base36(number, ...)
  if number <= 0 then
    return string.char(...)
  end
  local digit = number % 36
  return base36((number - digit) / 36, digit + (digit < 10 and 48 or 87), ...)
end
