-- Ends the script with an error that begins with its tag, such as HOURHAND_INVALID.
local function fail(tag, text)
  error({ err = tag .. ' ' .. text })
end
