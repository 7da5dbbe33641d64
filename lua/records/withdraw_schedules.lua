#!lua flags=allow-oom
-- withdraw_schedules: the same for changes that bring no jobs, also when Redis is full. See includes/schedules.lua.
--- @include schedules
