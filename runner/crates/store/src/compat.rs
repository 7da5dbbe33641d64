//! What only released programs need: former names, types that can't change, and wrapper methods.
//!
//! The library `hourhand` exports these items. Product code names this module only in the released
//! methods of the store's traits, and calls none of those methods: see [`wrappers`].

mod modules;
pub mod wrappers;

pub use self::modules::*;
