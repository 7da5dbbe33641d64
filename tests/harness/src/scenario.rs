//! The parts of a fault scenario: its plan, its processes and its ledger.

pub mod balance;
pub mod chaos;
pub mod clerks;
pub mod dice;
pub mod faults;
pub mod fleet;
pub mod ledger;
pub mod site;
