//! A job for each driver. Each counts a visit in a transaction, rolls another back, catches a duplicate key, and reads its row.

pub mod with_diesel;
pub mod with_sea_orm;
pub mod with_sqlx;
pub mod with_tokio_postgres;

pub use sqlx_script::sqlx_script;
