//! Values and rows, as `wit/job.wit` has them.

use serde::{Deserialize, Serialize, Serializer};

/// The newtype names that distinguish [`Json`] and [`Value::Json`] from other wrappers in serde.
pub(super) const JSON_NEWTYPE: &str = "$hourhand::Json";
pub(super) const JSON_TEXT_NEWTYPE: &str = "$hourhand::JsonText";

/// The value of a column, or a parameter. A `Vec` of them suits parameters whose number and types vary.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// `NULL`.
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer.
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
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_none(),
            Self::Boolean(value) => value.serialize(serializer),
            Self::Integer(value) => value.serialize(serializer),
            Self::Real(value) => value.serialize(serializer),
            Self::Text(text) => text.serialize(serializer),
            Self::Bytes(bytes) => serializer.serialize_bytes(bytes),
            Self::Json(text) => serializer.serialize_newtype_struct(JSON_TEXT_NEWTYPE, text),
            Self::Texts(texts) => texts.serialize(serializer),
        }
    }
}

/// A value that is JSON in the database, where its Rust type doesn't say so: a list or a string as a parameter, or a
/// `serde_json::Value` from a column of text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "$hourhand::Json")]
pub struct Json<T>(
    /// The value.
    pub T,
);

/// A column of a statement's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The database's name for the column's type.
    pub type_name: String,
}

/// The result of a statement.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Rows {
    /// Empty for a statement that returns no rows.
    pub columns: Vec<Column>,
    /// The values, row after row.
    pub values: Vec<Value>,
    /// The rows that an `INSERT`, `UPDATE`, `DELETE` or `MERGE` matched.
    pub changed: u64,
    /// The id that MySQL or SQLite generated for an inserted row. On PostgreSQL, use `RETURNING`.
    pub last_id: Option<u64>,
    /// Whether its time columns are from a session outside UTC.
    pub(crate) is_outside_utc: bool,
}

impl Rows {
    /// The values of each row.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[Value]> {
        self.values.chunks_exact(self.columns.len().max(1))
    }
}
