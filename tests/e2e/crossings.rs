//! Features in combination: keys, limits, batches, ids, expiry and schedules.

mod batches;
mod deadlines;
mod debounce;
mod ids;
mod limits;
mod operators;
mod order;
mod overlap;
mod random;
mod removal;
mod schedule_life;
mod schedules;
