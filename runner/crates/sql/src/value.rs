//! Values and rows, as `wit/job.wit` has them, and the limits of an answer.

use hourhand_core::clock::Monotonic;
use serde::de::IgnoredAny;

use crate::SqlDriverError;
use crate::mysql::rfc3339_to_utc;
use crate::relay::RelayedAnswer;

/// The most rows of one answer.
pub const ROWS_MAX: usize = 10_000;
/// The largest answer, in bytes.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;

/// A parameter, or the value of a column.
#[derive(Debug, Clone, PartialEq)]
pub enum SqlValue {
    /// SQL's `NULL`.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer that fits into 64 bits with a sign.
    Integer(i64),
    /// A floating-point number. Never a decimal.
    Real(f64),
    /// Text, and every type that has no case of its own. A time with a zone is RFC 3339 in UTC.
    Text(String),
    /// Binary data.
    Bytes(Vec<u8>),
    /// The text of a JSON document.
    Json(String),
    /// An array of one dimension, with its elements as text.
    Texts(Vec<Option<String>>),
    /// Only a parameter: a number of JSON that is no such integer.
    Decimal(String),
    /// Only a parameter of a `.sql` handler: a time in UTC, as `2026-01-02 03:04:05`, with microseconds unless they are 0.
    /// Or only a date.
    Time(String),
    /// Only a parameter of a `.sql` handler: a time, as milliseconds since 1970.
    Milliseconds(i64),
}

impl SqlValue {
    /// The parameter for a value of JSON. `None` for a string with half of a surrogate pair.
    pub fn from_json(json: &str) -> Option<Self> {
        Some(match json.as_bytes().first() {
            Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Boolean(json == "true"),
            Some(b'{' | b'[') => Self::Json(json.to_owned()),
            Some(b'"') => Self::Text(serde_json::from_str(json).ok()?),
            _ => json
                .parse()
                .map_or_else(|_| Self::Decimal(json.to_owned()), Self::Integer),
        })
    }

    /// The parameter for a module's JSON. The interface has no decimals, so the SDKs send one as a number of JSON.
    pub fn from_module_json(json: String) -> Self {
        let is_number = json.starts_with(|c: char| c == '-' || c.is_ascii_digit())
            && json.ends_with(|c: char| c.is_ascii_digit())
            && serde_json::from_str::<IgnoredAny>(&json).is_ok();

        if is_number && json.parse::<i64>().is_err() {
            Self::Decimal(json)
        } else {
            Self::Json(json)
        }
    }

    /// Whether it is a time with an offset, as the SDKs send an instant.
    pub(crate) fn is_instant(&self) -> bool {
        matches!(self, Self::Text(text) if rfc3339_to_utc(text).is_some())
    }

    pub(crate) fn is_list_or_object(&self) -> bool {
        match self {
            Self::Json(text) => text.trim_start().starts_with(['[', '{']),
            other => matches!(other, Self::Texts(_)),
        }
    }

    /// The memory that it uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let element_bytes = |text: &Option<String>| {
            size_of::<Option<String>>() + text.as_ref().map_or(0, String::len)
        };
        let heap_bytes = match self {
            Self::Null
            | Self::Boolean(_)
            | Self::Integer(_)
            | Self::Real(_)
            | Self::Milliseconds(_) => 0,
            Self::Text(text) | Self::Json(text) | Self::Decimal(text) | Self::Time(text) => {
                text.len()
            }
            Self::Bytes(bytes) => bytes.len(),
            Self::Texts(texts) => texts.iter().map(element_bytes).sum(),
        };

        size_of::<Self>() + heap_bytes
    }
}

/// The answer to a statement.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResultSet {
    /// The name and the type of each column. Empty for a statement that returns no rows.
    pub columns: Vec<(String, String)>,
    /// The values, row after row.
    pub values: Vec<SqlValue>,
    /// The rows that an `INSERT`, `UPDATE`, `DELETE` or `MERGE` matched. 0 for other statements.
    pub changed: u64,
    /// The id that MySQL or SQLite generated for an inserted row.
    pub last_id: Option<u64>,
    /// Whether all values are left out, by [`OversizeResultPolicy::DropRows`].
    pub is_dropped: bool,
    /// The answer to a relayed statement, in place of `values`.
    pub relayed: Option<Box<RelayedAnswer>>,
}

impl ResultSet {
    /// The first value, if it is an integer.
    pub(crate) fn first_integer(&self) -> Option<i64> {
        if let SqlValue::Integer(number) = self.values.first()? {
            Some(*number)
        } else {
            None
        }
    }

    pub(crate) fn drop_values(&mut self) {
        self.values = Vec::new();
        self.is_dropped = true;
    }
}

/// The limits of one statement.
#[derive(Debug, Clone, Copy)]
pub struct StatementLimits {
    /// When the server ends the statement.
    pub deadline: Monotonic,
    /// The largest answer: the sum of [`SqlValue::memory_bytes`].
    pub bytes_max: usize,
    /// What happens to a larger one.
    pub oversize: OversizeResultPolicy,
}

/// What happens to an answer over the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OversizeResultPolicy {
    /// The statement fails.
    Fail,
    /// The statement runs to its end, and has no rows.
    DropRows,
    /// The statement runs to its end, and has no rows, however small its answer is.
    AlwaysDropRows,
}

impl StatementLimits {
    /// Applies the policy to an answer that has reached this size. Returns whether the driver keeps
    /// further values.
    pub(crate) fn enforce(
        &self,
        answer: &mut ResultSet,
        rows: usize,
        bytes: usize,
    ) -> Result<bool, SqlDriverError> {
        match self.oversize {
            OversizeResultPolicy::Fail => self.check_size(rows, bytes)?,
            OversizeResultPolicy::DropRows if rows <= ROWS_MAX && bytes <= self.bytes_max => {}
            OversizeResultPolicy::DropRows | OversizeResultPolicy::AlwaysDropRows => {
                answer.drop_values()
            }
        }
        Ok(!answer.is_dropped)
    }

    /// Checks the size of an answer so far. Drivers call it while they read, before they buffer more.
    ///
    /// # Errors
    /// [`SqlDriverError::Limit`].
    pub fn check_size(&self, rows: usize, bytes: usize) -> Result<(), SqlDriverError> {
        let limit = if rows > ROWS_MAX {
            format!("{ROWS_MAX} rows")
        } else if bytes > self.bytes_max {
            format!("{} bytes", self.bytes_max)
        } else {
            return Ok(());
        };

        Err(SqlDriverError::Limit(format!(
            "the answer to a statement may have at most {limit}, and this one has more: read it in pages, with LIMIT"
        )))
    }
}
