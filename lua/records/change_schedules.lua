#!lua
-- change_schedules: changes schedules, and enqueues jobs for them. See includes/schedules.lua.
--
-- Errors Redis itself refuses with OOM when it is at its memory limit.
--- @include schedules
