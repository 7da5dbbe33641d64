#!lua
-- apply_rows: applies rows of an outbox table (see includes/rows.lua). Redis itself refuses with OOM when it is at its memory
-- limit.
--- @include rows
