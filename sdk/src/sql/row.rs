//! Deserializes a row into a struct, a map, a tuple or a single value.

use std::any::type_name;
use std::collections::BTreeSet;
use std::vec;

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

use super::cell::{CellDeserializer, ColumnDecodeError, is_json_wrapper, is_null};
use super::row_checks;
use super::times::RustDateTimeType;
use super::{Column, Rows, SqlError, Value};

impl Rows {
    /// Reads each row as a `T`.
    ///
    /// # Errors
    /// [`SqlError::Decode`]. A field without a column, or a value that would change, fails the job permanently.
    pub fn read<T: DeserializeOwned>(self) -> Result<Vec<T>, SqlError> {
        if self.columns.is_empty() {
            return Ok(Vec::new());
        }

        let row_count = self.iter().len();
        let columns = self.columns;
        let mut values = self.values.into_iter();

        let mut rows = Vec::new();
        let mut unmatched = None;
        for index in 0..row_count {
            let deserializer = RowDeserializer {
                columns: &columns,
                values: &mut values,
                next_column: 0,
                is_collection: false,
                is_outside_utc: self.is_outside_utc,
                unmatched: (index == 0).then_some(&mut unmatched),
            };
            match T::deserialize(deserializer) {
                Ok(row) => rows.push(row),
                Err(error) => return Err(to_sql_error(&error, &columns, type_name::<T>())),
            }
        }

        if let Some(UnmatchedNames { mut names, row }) = unmatched {
            names.retain(|name| !is_alias_in_row::<T>(&columns, &row, name));
            if !names.is_empty() {
                row_checks::refuse_missing_columns(type_name::<T>(), &names, &columns);
            }
        }
        Ok(rows)
    }
}

/// The fields and aliases of a struct that have no column, with a row that was read as that struct.
struct UnmatchedNames {
    names: Vec<&'static str>,
    row: Vec<Value>,
}

/// Whether `row` fills the field of this name under another name. Serde lists aliases like fields, so only a read with
/// one more column shows that.
fn is_alias_in_row<T: DeserializeOwned>(columns: &[Column], row: &[Value], field: &str) -> bool {
    let extra_column = Column {
        name: field.to_owned(),
        type_name: String::new(),
    };
    let deserializer = RowDeserializer {
        columns: &[columns, &[extra_column]].concat(),
        values: &mut Vec::from(row).into_iter(),
        next_column: 0,
        is_collection: false,
        is_outside_utc: false,
        unmatched: None,
    };

    T::deserialize(deserializer).is_err_and(|error| error.is_duplicate_field)
}

/// Adds the failed column to the error's message, or all columns if the failed one is unknown.
fn to_sql_error(error: &ColumnDecodeError, columns: &[Column], target: &str) -> SqlError {
    let failed_column = match columns {
        [only] => Some(only),
        _ => error.column.and_then(|index| columns.get(index)),
    };
    let Some(Column { name, type_name }) = failed_column else {
        let names: Vec<&str> = columns.iter().map(|column| &*column.name).collect();
        return SqlError::Decode(format!(
            "cannot read the columns {names:?} as {target}: {error}"
        ));
    };

    let type_hint = if type_name.is_empty() {
        String::new()
    } else {
        format!(" ({type_name})")
    };
    SqlError::Decode(format!(
        "cannot read the column {name:?}{type_hint}: {error}"
    ))
}

/// Reads one row from the front of `values`, which has all remaining rows.
struct RowDeserializer<'a> {
    columns: &'a [Column],
    values: &'a mut vec::IntoIter<Value>,
    next_column: usize,
    /// Whether the row is read as a map or a list, whose values all have one type.
    is_collection: bool,
    is_outside_utc: bool,
    /// Only the first row has it, because all rows have the same columns.
    unmatched: Option<&'a mut Option<UnmatchedNames>>,
}

/// Skips the unread columns, so that the next row begins at its first column.
impl Drop for RowDeserializer<'_> {
    fn drop(&mut self) {
        let unread = self.columns.len().saturating_sub(self.next_column);
        self.values.take(unread).for_each(drop);
    }
}

impl<'a> RowDeserializer<'a> {
    fn next_cell(&mut self) -> Option<CellDeserializer<'a>> {
        let column = self.columns.get(self.next_column)?;
        self.next_column += 1;

        Some(CellDeserializer {
            value: self.values.next()?,
            column,
            is_outside_utc: self.is_outside_utc,
            is_in_collection: self.is_collection,
            is_element: false,
        })
    }

    /// The cell of a row that is read as a single value. Fails unless the row has one column.
    fn into_only_cell(mut self) -> Result<CellDeserializer<'a>, ColumnDecodeError> {
        let count = self.columns.len();
        match self.next_cell() {
            Some(cell) if count == 1 => Ok(cell),
            _ => Err(de::Error::invalid_length(count, &"one column")),
        }
    }
}

impl<'de> de::SeqAccess<'de> for RowDeserializer<'_> {
    type Error = ColumnDecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ColumnDecodeError> {
        let column = Some(self.next_column);
        let Some(cell) = self.next_cell() else {
            return Ok(None);
        };

        match seed.deserialize(cell) {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(ColumnDecodeError { column, ..error }),
        }
    }
}

impl<'de> de::MapAccess<'de> for RowDeserializer<'_> {
    type Error = ColumnDecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, ColumnDecodeError> {
        let Some(column) = self.columns.get(self.next_column) else {
            return Ok(None);
        };

        let name = column.name.as_str().into_deserializer();
        seed.deserialize(name).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, ColumnDecodeError> {
        de::SeqAccess::next_element_seed(self, seed)?
            .ok_or_else(|| ColumnDecodeError::new("no column is left"))
    }
}

/// Defines deserializer methods that read the row's only column.
macro_rules! forward_to_only_cell {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($name: $type,)*
            visitor: V,
        ) -> Result<V::Value, ColumnDecodeError> {
            self.into_only_cell()?.$method($($name,)* visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for RowDeserializer<'_> {
    type Error = ColumnDecodeError;

    fn deserialize_any<V: Visitor<'de>>(
        mut self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        if RustDateTimeType::detect::<V::Value>().is_some() {
            return self.into_only_cell()?.deserialize_any(visitor);
        }

        let mut names = BTreeSet::new();
        for Column { name, .. } in self.columns {
            if !names.insert(name) {
                return Err(ColumnDecodeError::new(format!(
                    "two columns have the name {name:?}: rename one with AS"
                )));
            }
        }

        row_checks::check_is_not_nested::<V::Value>(self.columns, self.values.as_slice());
        self.is_collection = true;
        visitor.visit_map(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        if let Some(unmatched) = self.unmatched.take() {
            let names = row_checks::names_without_column(self.columns, fields);
            if !names.is_empty() {
                let row = self.values.as_slice()[..self.columns.len()].to_vec();
                *unmatched = Some(UnmatchedNames { names, row });
            }
        }

        match self.columns {
            // A single column that matches no field holds the whole struct, for example as JSON.
            [only] if !fields.contains(&&*only.name) => self
                .into_only_cell()?
                .deserialize_struct(name, fields, visitor),
            _ => visitor.visit_map(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(
        mut self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        if self.columns.len() == 1 {
            self.into_only_cell()?.deserialize_seq(visitor)
        } else {
            self.is_collection = true;
            visitor.visit_seq(self)
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        match self.columns.len() {
            count if count == length => visitor.visit_seq(self),
            1 => self.into_only_cell()?.deserialize_seq(visitor),
            count if length == 1 => Err(de::Error::invalid_length(count, &"one column")),
            count => Err(de::Error::invalid_length(count, &visitor)),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        let is_single_null =
            self.columns.len() == 1 && self.values.as_slice().first().is_some_and(is_null);
        if is_single_null {
            self.into_only_cell()?.deserialize_option(visitor)
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        if is_json_wrapper(name) {
            return self
                .into_only_cell()?
                .deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ColumnDecodeError> {
        visitor.visit_unit()
    }

    forward_to_only_cell! {
        deserialize_bool() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf()
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    serde::forward_to_deserialize_any!(map unit_struct identifier ignored_any);
}
