//! Runners that start, stop, stall and die.

pub(crate) mod asleep;
pub(crate) mod cost;
pub(crate) mod gradual;
pub(crate) mod half_dead;
pub(crate) mod many_runners;
pub(crate) mod not_stuck;
pub(crate) mod recovery;
pub(crate) mod rotation;
pub(crate) mod service;
pub(crate) mod stopping;
pub(crate) mod stopping_early;
pub(crate) mod traces;
pub(crate) mod twins;
pub(crate) mod unsettled;
