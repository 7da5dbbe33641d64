-- Checks of names, ids, numbers and metadata that come from other programs.
--- @include facts

local function new_text_checks()
  local function is_name(text)
    return #text <= 128 and string.find(text, '^[A-Za-z0-9_][A-Za-z0-9_.-]*$') ~= nil
  end

  -- The length and code point of the UTF-8 character that starts at `at`; nil for invalid text.
  local function utf8_at(text, at)
    local a, b, c, d = string.byte(text, at, at + 3)
    local function tail(x)
      return x and x >= 0x80 and x < 0xC0
    end
    if a < 0x80 then
      return 1, a
    elseif a >= 0xC2 and a < 0xE0 and tail(b) then
      return 2, (a - 0xC0) * 64 + b - 0x80
    elseif a >= 0xE0 and a < 0xF0 and tail(b) and tail(c) then
      local code = (a - 0xE0) * 4096 + (b - 0x80) * 64 + c - 0x80
      if code >= 0x800 and (code < 0xD800 or code > 0xDFFF) then
        return 3, code
      end
    elseif a >= 0xF0 and a < 0xF5 and tail(b) and tail(c) and tail(d) then
      local code = (a - 0xF0) * 262144 + (b - 0x80) * 4096 + (c - 0x80) * 64 + d - 0x80
      if code >= 0x10000 and code <= 0x10FFFF then
        return 4, code
      end
    end
  end

  local function is_space(code)
    return code == 0x20 or code == 0xA0 or code == 0x1680 or (code >= 0x2000 and code <= 0x200A) or code == 0x2028
      or code == 0x2029 or code == 0x202F or code == 0x205F or code == 0x3000
  end

  local function is_id(text)
    if #text > 200 then
      return false
    end
    if not string.find(text, '[^A-Za-z0-9_.:/-]') then
      return true
    end
    local at = 1
    while at <= #text do
      local length, code = utf8_at(text, at)
      if not length or code < 0x20 or (code >= 0x7F and code < 0xA0) then
        return false
      end
      if is_space(code) and (at == 1 or at + length > #text) then
        return false
      end
      at = at + length
    end
    return true
  end

  local function whole(text, from, to)
    if #text > 16 or string.find(text, '%D') then
      return nil
    end
    local number = tonumber(text)
    return number and number >= from and number <= to and number or nil
  end

  -- JSON text escapes what is below a space, and nothing else. DEL stands in it as it is.
  local function is_meta(text)
    if string.find(text, '[%z\1-\31]') then
      return false
    end
    local ok, pairs_of = pcall(cjson.decode, text)
    if not ok or type(pairs_of) ~= 'table' or string.sub(text, 1, 1) ~= '[' then
      return false
    end
    local shown_bytes = 0
    local hidden_bytes = 0
    for _, pair in ipairs(pairs_of) do
      if type(pair) ~= 'table' or #pair ~= 2 or type(pair[1]) ~= 'string' or type(pair[2]) ~= 'string' or pair[1] == '' then
        return false
      end
      if HIDDEN_FACTS[pair[1]] then
        hidden_bytes = hidden_bytes + #pair[1] + #pair[2]
      else
        shown_bytes = shown_bytes + #pair[1] + #pair[2]
      end
    end
    return shown_bytes <= META_MAX and shown_bytes + hidden_bytes <= META_MAX + HIDDEN_META_MAX
  end

  return {
    is_name = is_name,
    is_id = is_id,
    whole = whole,
    is_meta = is_meta,
  }
end
