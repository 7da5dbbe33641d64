//! The machine as a test's processes see it: its clock, its sleep and its toolchain.

pub mod fake_clock;
pub mod suspend;
pub mod toolchain;
