//! Statements to the databases that the manifest grants (`[allow] sql`).
//!
//! The runner has the connections, and begins and ends transactions. Values are sent separately from the statement, never in its text.
//!
//! ```
//! use hourhand_sdk::prelude::*;
//!
//! #[derive(Deserialize)]
//! struct Order {
//!     email: String,
//!     cents: u64,
//! }
//!
//! #[handler]
//! fn reminder(ctx: &Context, id: u64) -> Result<String, Failure> {
//!     let order: Order = ctx.sql("shop").one("select email, cents from orders where id = $1", (id,))?;
//!     Ok(format!("{} owes {}", order.email, order.cents))
//! }
//!
//! let host = TestHost::new().sql(|_| SqlAnswer::rows(["email", "cents"], [("ada@example.com", 450)]));
//! assert_eq!(host.run::<reminder>("7").result::<String>(), "ada@example.com owes 450");
//! ```
//!
//! # Parameters
//! A tuple, a slice, or `()` for none. Each is whatever serde writes:
//!
//! | Rust | sent as |
//! |---|---|
//! | `None` | `NULL` |
//! | `bool`, integers, floats | the same |
//! | `rust_decimal::Decimal`, `BigDecimal` | a number with all its digits |
//! | strings, enum variants without data, and types that serde writes as a string | text |
//! | `SystemTime`, `chrono::DateTime`, `jiff::Timestamp`, `time::OffsetDateTime` | text: RFC 3339 in UTC |
//! | dates and times without a zone, of chrono, jiff and time | text |
//! | `jiff::Zoned` | text with the name of its zone. For a time column, pass its `timestamp()` |
//! | `Vec<u8>`, `&[u8]`, `[u8; N]` | bytes |
//! | other lists of these | the elements of `in ($1)`. Elsewhere an array, or JSON |
//! | structs, maps, nested lists, and anything in [`Json`] | JSON |
//! | `serde_json::Value` | refused if it holds null, a boolean or a string such as `"123"`. For a JSON column, wrap it in [`Json`] |
//!
//! # Rows
//! A row is read as a struct or a map by the names of its columns, or as a tuple by their order. To read a single value,
//! use [`Sql::scalar`], or a tuple such as `(T,)` for each row. The other calls also read a row of one column as that column's
//! value, except into a map or a `serde_json::Value`: those get the whole row, with the column's name as the key.
//!
//! Each field of a struct needs a column, even an `Option`. A read that would change a value fails the job permanently.
//!
//! | Rust | read from |
//! |---|---|
//! | `Option` | `NULL` |
//! | `bool` | a boolean, 0 or 1 |
//! | integers | any number that fits exactly, also a decimal |
//! | floats | a float, or an integer that fits exactly. Never a decimal: read that as `String` or as a decimal type |
//! | `String` | text, numbers, the text of JSON, and every type that has no [`Value`] of its own |
//! | `SystemTime`, and the dates and times of chrono, jiff and time | a time column, or its text. A time without a zone counts as UTC. In a session outside UTC, use a type with a zone if and only if the column has one |
//! | `Vec<u8>` | bytes |
//! | enums | the name of a variant, or JSON |
//! | lists, structs, maps | an array, JSON, or text that holds JSON |
//! | `serde_json::Value` | anything. Text that holds JSON must be read as [`Json`] or as `String` |

mod cell;
mod cell_checks;
mod error;
#[cfg(target_family = "wasm")]
pub(crate) mod exchange;
pub(crate) mod parameters;
mod row;
mod row_checks;
mod times;
mod value;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::steps::refuse_value;
use crate::{Context, host};

pub use error::SqlError;
pub use value::{Column, Json, Rows, Value};

/// One of the databases that the manifest grants.
#[derive(Debug, Clone)]
pub struct Sql {
    database: String,
}

impl Context {
    /// The database that has this name in the runner's settings. See [`sql`](crate::sql).
    pub fn sql(&self, database: impl Into<String>) -> Sql {
        Sql {
            database: database.into(),
        }
    }
}

impl Sql {
    /// Runs a statement, and returns how many rows its `INSERT`, `UPDATE`, `DELETE` or `MERGE` matched.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn execute(&self, statement: &str, parameters: impl Serialize) -> Result<u64, SqlError> {
        Ok(self.run(statement, parameters)?.changed)
    }

    /// Runs a statement, and returns all its rows.
    ///
    /// # Errors
    /// As [`run`](Self::run), and [`SqlError::Decode`].
    pub fn query<T: DeserializeOwned>(
        &self,
        statement: &str,
        parameters: impl Serialize,
    ) -> Result<Vec<T>, SqlError> {
        self.run(statement, parameters)?.read()
    }

    /// Runs a statement, and returns its only row.
    ///
    /// # Errors
    /// As [`query`](Self::query), and [`SqlError::RowCount`] for no row or several.
    pub fn one<T: DeserializeOwned>(
        &self,
        statement: &str,
        parameters: impl Serialize,
    ) -> Result<T, SqlError> {
        self.optional(statement, parameters)?
            .ok_or(SqlError::RowCount(0))
    }

    /// Runs a statement, and returns its row if it has one.
    ///
    /// # Errors
    /// As [`query`](Self::query), and [`SqlError::RowCount`] for several rows.
    pub fn optional<T: DeserializeOwned>(
        &self,
        statement: &str,
        parameters: impl Serialize,
    ) -> Result<Option<T>, SqlError> {
        let rows = self.run(statement, parameters)?;
        let count = rows.iter().len();
        if count > 1 {
            return Err(SqlError::RowCount(count));
        }

        Ok(rows.read()?.pop())
    }

    /// Runs a statement, and returns its only value: one row of one column. Unlike [`one`](Self::one),
    /// it never reads the row itself, so a JSON column arrives as it is stored. For JSON in a column
    /// of text, read a [`Json`].
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    /// use serde_json::{Value, json};
    ///
    /// let host = TestHost::new().sql(|_| SqlAnswer::rows(["prefs"], [(json!({"lang": "de"}),)]));
    /// let prefs = host.enter(|ctx| ctx.sql("shop").scalar::<Value>("select prefs from users where id = $1", (7,)));
    /// assert_eq!(prefs, Ok(json!({"lang": "de"})));
    /// ```
    ///
    /// # Errors
    /// As [`one`](Self::one), and [`SqlError::Decode`] for several columns.
    pub fn scalar<T: DeserializeOwned>(
        &self,
        statement: &str,
        parameters: impl Serialize,
    ) -> Result<T, SqlError> {
        let (value,) = self.one(statement, parameters)?;
        Ok(value)
    }

    /// Runs a statement, and returns the whole answer: columns, values, matched rows, and the generated id.
    ///
    /// # Errors
    /// [`SqlError::Failed`] or [`SqlError::Refused`].
    pub fn run(&self, statement: &str, parameters: impl Serialize) -> Result<Rows, SqlError> {
        let parameters = parameters::serialize(&parameters)?;
        if let Some(index) = parameters.ambiguous_json_index {
            refuse_value(format!(
                "parameter {} is a serde_json::Value that would be sent as plain text, a boolean or NULL, so a JSON column could get \
                 another value: pass sql::Json(value) for a JSON column, and value.as_str(), as_bool() or as_i64() for any other",
                index + 1
            ));
        }

        host::sql(&self.database, statement, parameters.values)
    }
}
