//! The parts of a fault scenario: its plan, its processes and its ledger.

pub mod audit;
pub mod chaos;
pub mod deployment;
pub mod faults;
pub mod fleet;
pub mod ledger;
pub mod producers;
