//! SQL from handlers, on real databases.

mod crossings;
mod isolation;
mod limits;
mod mysql;
mod once;
mod postgres;
mod replays;
mod scripts;
mod settings;
mod shop;
mod sqlite;
mod testing;
mod tls;
mod values;
mod waiting;
