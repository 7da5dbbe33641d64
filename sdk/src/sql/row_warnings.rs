//! Recognises reads that succeed, but most likely give the handler other data than its author meant.

use super::cell_checks::is_json;
use super::{Column, Value};

pub(super) enum SuspectRowRead {
    /// A map has got the row, and so has its only column as an entry.
    JsonColumnAsRow { column: String },
    /// A struct has fields without a column, and the row has columns without a field.
    UnmatchedNames {
        fields: Vec<&'static str>,
        columns: Vec<String>,
        row: Vec<Value>,
    },
}

impl SuspectRowRead {
    /// Checks a row that is read as a map.
    pub(super) fn of_map(columns: &[Column], row: &[Value]) -> Option<Self> {
        let ([column], [value]) = (columns, row) else {
            return None;
        };

        is_json(column, value).then(|| Self::JsonColumnAsRow {
            column: column.name.clone(),
        })
    }

    /// Checks a row that is read as a struct with these fields.
    pub(super) fn of_struct(
        columns: &[Column],
        row: &[Value],
        fields: &[&'static str],
    ) -> Option<Self> {
        // A single column may hold the whole struct.
        if let [only] = columns
            && !fields
                .iter()
                .any(|field| letters(field).eq(letters(&only.name)))
        {
            return None;
        }

        let has_column = |field: &str| columns.iter().any(|column| column.name == field);
        let unmatched_fields =
            Vec::from_iter(fields.iter().copied().filter(|field| !has_column(field)));
        if unmatched_fields.is_empty() {
            return None;
        }

        let names = columns.iter().map(|column| &column.name);
        let unmatched_columns = Vec::from_iter(
            names
                .filter(|name| !fields.contains(&name.as_str()))
                .cloned(),
        );
        if unmatched_columns.is_empty() {
            return None;
        }

        Some(Self::UnmatchedNames {
            fields: unmatched_fields,
            columns: unmatched_columns,
            row: row.to_vec(),
        })
    }

    /// The line for the job's log, if the suspicion holds. `target` is the name of the type that was read.
    pub(super) fn warning(
        self,
        target: &str,
        is_alias: impl Fn(&[Value], &str) -> bool,
    ) -> Option<String> {
        match self {
            Self::JsonColumnAsRow { column } => Some(format!(
                "the JSON column {column:?} was read as a whole row, so its value is nested as {{{column:?}: …}}: to get the \
                 value itself, use scalar::<sql::Json<_>>, or read each row as sql::Json<_>. To keep the row, read it into a struct"
            )),
            Self::UnmatchedNames {
                mut fields,
                columns,
                row,
            } => {
                fields.retain(|field| !is_alias(&row, field));
                if fields.is_empty() {
                    return None;
                }

                Some(format!(
                    "the fields {fields:?} of {target} found no column and got their defaults, while the columns {columns:?} \
                     found no field: match the names with #[serde(alias)] or AS, or select only the columns that you read"
                ))
            }
        }
    }
}

/// The part of a name that `paid_at` and `paidAt` share.
fn letters(name: &str) -> impl Iterator<Item = char> {
    let letters = name.chars().filter(|c| !matches!(c, '_' | '-'));
    letters.map(|letter| letter.to_ascii_lowercase())
}
