//! Hourhand runs delayed and scheduled jobs on time, each in a fresh WebAssembly sandbox.
//!
//! A program that enqueues jobs needs [`client`], [`job`], [`names`] and [`queue`]. Without the feature `runner` the library
//! has little else, and builds quickly:
//!
//! ```toml
//! hourhand = { path = "hourhand/runner", default-features = false }
//! ```
//!
//! All else is the inside of the `hourhand` binary: ARCHITECTURE.md is its map.

pub mod client;
pub mod queue;

pub use hourhand_core::{clock, effects, job, names, outcome, throttled};

#[cfg(feature = "runner")]
mod aliases;
#[cfg(feature = "runner")]
pub mod cli;
#[cfg(feature = "runner")]
pub mod config;
#[cfg(feature = "runner")]
pub mod json;
#[cfg(feature = "runner")]
mod observe;
#[cfg(feature = "runner")]
mod operate;
#[cfg(feature = "runner")]
pub mod runner;
#[cfg(feature = "runner")]
pub mod setup;
#[cfg(feature = "runner")]
mod web;

#[cfg(feature = "runner")]
pub use aliases::*;
