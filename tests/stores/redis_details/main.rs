//! What only the Redis store has: its scripts and keys, clusters and shards, and servers and connections that fail.

mod access;
mod cluster;
mod copy_across;
mod corruption;
mod enqueue_ways;
mod faults;
mod heads;
mod internals;
mod late_repeats;
mod moved_jobs;
mod record;
mod scale;
mod script_room;
mod short_ways;
mod stored_forms;
