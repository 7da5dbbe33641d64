//! What runners report in their heartbeats, and what follows from that for the whole fleet. No IO and no clock.

pub mod database_wait;
pub mod delay;
pub mod differences;
pub mod origin_wait;
pub mod outbox_report;
pub mod report;
pub mod waits_out;
pub(crate) mod why_waiting;
pub mod work;
