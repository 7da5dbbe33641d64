//! Hourhand runs delayed and scheduled jobs on time, each in a fresh WebAssembly sandbox.
//!
//! A program that enqueues jobs needs [`client`], [`job`], [`names`] and [`queue`]. Without the feature `runner` the library
//! has nothing else, and builds quickly:
//!
//! ```toml
//! hourhand = { path = "hourhand/runner", default-features = false }
//! ```
//!
//! With that feature, `cli` is the entry of the binary. ARCHITECTURE.md is the map of its crates.

pub mod client;
pub mod job;
pub mod names;
pub mod queue;

#[cfg(feature = "runner")]
#[doc(hidden)]
pub mod cli;
