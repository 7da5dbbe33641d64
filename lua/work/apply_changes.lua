#!lua flags=allow-oom
-- apply_changes: applies rows of an outbox table that bring no jobs (see includes/rows.lua). A full Redis takes them too.
--- @include rows
