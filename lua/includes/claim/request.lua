-- Reads the arguments of work/claim.lua, which lists them.
--- @include gates
--- @include leased

-- Returns a lane with a copy of each field of `leasing_lane`, and these further fields:
--
--   [1] to [4]    its due indexes, called parts: high, normal, low, suspects
--   name          `queue:kind`
--   is_keyed      whether it is a lane for jobs with a key
--   serves        its kind without the suffix of such a lane
--   settings      the argument from which the next three are read; each of them may be nil
--   room          the most jobs of its kind in this claim
--   cap           the most attempts of any job
--   limits        the text of the limits over all runners
--   quota         how many jobs it gives before any lane gives more than its quota
--   claimed       how many of its jobs this claim has leased
local function read_claim_lane(arguments, number)
  local queue, kind, settings, quota = arguments.texts(4)
  local leasing = leasing_lane(queue, kind, settings)
  local is_keyed = string.sub(kind, -2) == KEYED
  local keys_before = GLOBALS + 4 * (number - 1)

  -- One constructor, because a table that grows field by field is copied several times.
  local lane = {
    KEYS[keys_before + 1], KEYS[keys_before + 2], KEYS[keys_before + 3], KEYS[keys_before + 4],
    queue = queue,
    kind = kind,
    max = leasing.max,
    words = leasing.words,
    head = leasing.head,
    name = queue .. ':' .. kind,
    is_keyed = is_keyed,
    serves = is_keyed and string.sub(kind, 1, -3) or kind,
    settings = settings,
    quota = tonumber(quota),
    claimed = 0,
  }

  if string.find(settings, ' ', 1, true) then
    local max, room, cap, limits = string.match(settings, '^(%d+) (%S+) (%S+)(.*)$')
    lane.max = max
    lane.room = tonumber(room)
    lane.cap = tonumber(cap)
    lane.limits = limits ~= '' and limits or nil
  end
  return lane
end

local function read_claim_request(arguments)
  local request = {
    session = arguments.text(),
    first_token = arguments.number(),
    due_max = arguments.number(),
    ahead_max = arguments.number(),
    look_ahead_ms = arguments.number(),
    takes_suspect = arguments.text() == '1',
    bytes_max = arguments.number(),
    known_beat = arguments.number(),
    publishes_heads = arguments.text() == '1',
    lowest_priority = arguments.number(),
    lanes = {},
    has_keys = false,
    has_limits = false,
  }

  local lanes = request.lanes
  while arguments.remain() do
    local lane = read_claim_lane(arguments, #lanes + 1)
    lanes[#lanes + 1] = lane
    request.has_keys = request.has_keys or lane.is_keyed
    request.has_limits = request.has_limits or lane.limits ~= nil
  end
  return request
end

-- The lanes whose queues are not paused.
local function open_lanes_of(lanes)
  local queues = {}
  for i = 1, #lanes do
    queues[i] = lanes[i].queue
  end

  local open_lanes = {}
  for i, paused in ipairs(redis.call('SMISMEMBER', KEY.paused, unpack(queues))) do
    if paused == 0 then
      open_lanes[#open_lanes + 1] = lanes[i]
    end
  end
  return open_lanes
end
