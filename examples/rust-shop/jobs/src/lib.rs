//! The jobs that run in the sandbox. Each file has a manifest of its name, with its own grants and its own rollback.

mod reports;
mod shipping;
