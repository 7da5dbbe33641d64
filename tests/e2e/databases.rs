//! SQL from handlers, on real databases.

mod crossings;
mod differential;
mod isolation;
mod limits;
mod mysql;
mod once;
mod postgres;
mod replays;
mod scripts;
mod settings;
pub(crate) mod shop;
mod site;
mod sqlite;
mod testing;
mod tls;
mod values;
pub(crate) mod waiting;
