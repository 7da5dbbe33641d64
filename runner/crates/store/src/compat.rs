//! What only released programs need: former names, types that can't change, and wrapper methods.
//!
//! The library `hourhand` exports these items. Product code names this module only where it declares
//! or implements one of the trait methods in [`wrappers`].

mod minute_counts;
mod modules;
mod settlement;
pub mod store_view;
pub mod wrappers;

pub use self::minute_counts::KindMinuteCounts;
pub use self::modules::*;
pub use self::settlement::Settlement;

#[cfg(test)]
mod tests;
