-- How long the answer to an enqueue is kept for a repeat, and the longest delay in milliseconds: 100 years.
local ONCE_SECONDS = '20'
local DELAY_MAX = 3155760000000
-- The number of the layout: see lua/README.md.
local LAYOUT = '3'
