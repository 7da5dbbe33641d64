//! Prints answers and questions.

pub mod confirm;
pub mod output;
pub(crate) mod problems;
pub(crate) mod progress;
pub mod show;
pub mod table;
