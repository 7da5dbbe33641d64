//! The database file: its connections, its writer thread, its clock and its disk.

pub(crate) mod clock_correction;
pub(crate) mod closing;
pub(crate) mod database;
pub(crate) mod disk;
pub(crate) mod errors;
pub(crate) mod files;
pub(crate) mod open;
pub(crate) mod time;
pub(crate) mod tx;
pub(crate) mod writer;
