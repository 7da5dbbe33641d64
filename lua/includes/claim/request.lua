-- Reads the arguments of work/claim.lua, which lists them.

-- Returns a lane with these fields:
--
--   [1] to [4]    its due indexes, called parts: high, normal, low, suspects
--   is_keyed      whether it is a lane for jobs with a key
--   settings      the argument from which the next four are read; all but the first may be nil
--   max           the attempts of jobs without a setting
--   room          the most jobs of its kind in this claim
--   cap           the most attempts of any job
--   limits        the text of the limits over all runners
--   quota         how many jobs it gives before any lane gives more than its quota
--   claimed       how many of its jobs this claim has leased
--   group         see selection.lua; false if its queue is paused
local function read_claim_lane(keys_before, queue, kind, settings, quota)
  -- One constructor, because a table that grows field by field is copied several times.
  local lane = {
    KEYS[keys_before + 1], KEYS[keys_before + 2], KEYS[keys_before + 3], KEYS[keys_before + 4],
    queue = queue,
    kind = kind,
    name = queue .. ':' .. kind,
    is_keyed = string.sub(kind, -2) == '.-',
    settings = settings,
    max = settings,
    quota = tonumber(quota),
    claimed = 0,
    group = false,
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

local function read_claim_request()
  local BEFORE_LANES, PER_LANE = 10, 4

  local lanes = {}
  local has_keys, has_limits, has_room = false, false, false
  for at = BEFORE_LANES + 1, #ARGV, PER_LANE do
    local lane = read_claim_lane(GLOBALS + 4 * #lanes, unpack(ARGV, at, at + PER_LANE - 1))
    lanes[#lanes + 1] = lane
    has_keys = has_keys or lane.is_keyed
    has_limits = has_limits or lane.limits
    has_room = has_room or lane.room
  end

  return {
    session = ARGV[1],
    first_token = tonumber(ARGV[2]),
    due_max = tonumber(ARGV[3]),
    ahead_max = tonumber(ARGV[4]),
    look_ahead_ms = tonumber(ARGV[5]),
    takes_suspect = ARGV[6] == '1',
    bytes_max = tonumber(ARGV[7]),
    known_beat = tonumber(ARGV[8]),
    publishes_heads = ARGV[9] == '1',
    lowest_priority = tonumber(ARGV[10]),
    lanes = lanes,
    has_keys = has_keys,
    has_limits = has_limits,
    needs_groups = has_keys or has_limits or has_room,
  }
end

-- The lanes whose queues are not paused. They share a group without limits.
local function open_lanes_of(lanes)
  local queues = {}
  for i = 1, #lanes do
    queues[i] = lanes[i].queue
  end
  local paused = redis.call('SMISMEMBER', KEY.paused, unpack(queues))

  local open_lanes = {}
  local unlimited = { may_prefetch = true }
  for i = 1, #lanes do
    if paused[i] == 0 then
      lanes[i].group = unlimited
      open_lanes[#open_lanes + 1] = lanes[i]
    end
  end
  return open_lanes
end
