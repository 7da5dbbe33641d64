//! SQL from handlers, on real databases.

mod crossings;
pub(crate) mod deadlines;
mod differential;
mod failover;
mod half_written;
mod hosts;
mod isolation;
mod limits;
mod matrix;
mod mysql;
mod names;
mod once;
mod postgres;
mod recipes;
mod replays;
mod scripts;
mod sessions;
mod settings;
pub(crate) mod shop;
mod site;
mod sqlite;
mod testing;
mod times;
mod tls;
mod two_users;
mod values;
pub(crate) mod waiting;
