//! Helpers of the runner that programs which only enqueue don't need: units, text files, TOML documents, the loop monitor.

pub mod attempt_clock;
pub mod damaged_file;
pub mod document;
pub mod fair_queue;
pub mod file;
pub mod happy_eyeballs;
pub mod loop_monitor;
pub mod memory;
pub mod phrases;
pub mod private_dir;
pub mod problems;
pub mod process_user;
pub mod schema;
pub mod secret_source;
pub mod terminal;
pub mod text;
pub mod units;
