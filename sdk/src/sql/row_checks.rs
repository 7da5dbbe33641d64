//! Fails the job if a row would be read, but give the handler other data than its author means.

use super::cell_checks::is_json;
use super::times::crate_and_name;
use super::{Column, Value};
use crate::steps::refuse_value;

/// Checks a row that is read as a `T` by the names of its columns. A map would get its only column as an entry.
pub(super) fn check_is_not_nested<T>(columns: &[Column], row: &[Value]) {
    let ([column], [value, ..]) = (columns, row) else {
        return;
    };
    let is_map =
        crate_and_name::<T>().is_some_and(|(_, name)| name == "Value" || name.ends_with("Map"));

    if is_map && is_json(column, value) {
        let name = &column.name;
        refuse_value(format!(
            "the JSON column {name:?} would be read as a whole row, and nested as {{{name:?}: …}}: to get the value itself, use \
             scalar::<sql::Json<_>>, or read each row as sql::Json<_>. To keep the row, read it into a struct"
        ));
    }
}

/// The names of a struct that no column has. Some may be aliases, because serde lists those like fields.
pub(super) fn names_without_column(
    columns: &[Column],
    fields: &[&'static str],
) -> Vec<&'static str> {
    // A single column may hold the whole struct.
    if let [only] = columns
        && !fields
            .iter()
            .any(|field| letters(field).eq(letters(&only.name)))
    {
        return Vec::new();
    }

    let has_column = |field: &str| columns.iter().any(|column| column.name == field);
    fields
        .iter()
        .copied()
        .filter(|field| !has_column(field))
        .collect()
}

pub(super) fn refuse_missing_columns(target: &str, fields: &[&str], columns: &[Column]) -> ! {
    let names = Vec::from_iter(columns.iter().map(|column| &column.name));
    refuse_value(format!(
        "expected a column for each field of {target}, and got none for {fields:?} among {names:?}: select it, match the names \
         with AS or #[serde(alias)], select null as NAME, or mark the field with #[serde(skip)]"
    ))
}

/// The part of a name that `paid_at` and `paidAt` share.
fn letters(name: &str) -> impl Iterator<Item = char> {
    let letters = name.chars().filter(|c| !matches!(c, '_' | '-'));
    letters.map(|letter| letter.to_ascii_lowercase())
}
