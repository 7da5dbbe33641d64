//! From a row to what serde reads.

use std::any::type_name;
use std::collections::BTreeSet;
use std::vec;

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

use super::cell::{Cell, Mismatch, is_json, is_none};
use super::times::TimeType;
use super::{Column, Rows, SqlError, Value};

impl Rows {
    /// Reads each row as a `T`.
    ///
    /// # Errors
    /// [`SqlError::Decode`].
    pub fn read<T: DeserializeOwned>(self) -> Result<Vec<T>, SqlError> {
        let count = if self.columns.is_empty() {
            0
        } else {
            self.iter().len()
        };
        let (columns, mut values) = (self.columns, self.values.into_iter());
        let read = |_| {
            T::deserialize(Row {
                columns: &columns,
                values: &mut values,
                next: 0,
            })
        };
        (0..count)
            .map(read)
            .collect::<Result<_, _>>()
            .map_err(|error| decode(&error, &columns, type_name::<T>()))
    }
}

fn decode(error: &Mismatch, columns: &[Column], target: &str) -> SqlError {
    SqlError::Decode(
        match (error.column.and_then(|index| columns.get(index)), columns) {
            (Some(Column { name, type_name }), _) | (None, [Column { name, type_name }]) => {
                let type_name = if type_name.is_empty() {
                    String::new()
                } else {
                    format!(" ({type_name})")
                };
                format!("cannot read the column {name:?}{type_name}: {error}")
            }
            (None, _) => {
                let names: Vec<&str> = columns.iter().map(|column| &*column.name).collect();
                format!("cannot read the columns {names:?} as {target}: {error}")
            }
        },
    )
}

/// The next row of an answer.
struct Row<'a> {
    columns: &'a [Column],
    values: &'a mut vec::IntoIter<Value>,
    /// The index of the next column.
    next: usize,
}

/// Skips what was not read, so that the next row begins at its first column.
impl Drop for Row<'_> {
    fn drop(&mut self) {
        self.values
            .take(self.columns.len().saturating_sub(self.next))
            .for_each(drop);
    }
}

impl<'a> Row<'a> {
    fn cell(&mut self) -> Option<Cell<'a>> {
        let type_name = &self.columns.get(self.next)?.type_name;
        self.next += 1;
        Some(Cell {
            value: self.values.next()?,
            type_name,
            is_element: false,
        })
    }

    /// For a row that is read as a single value.
    fn only(mut self) -> Result<Cell<'a>, Mismatch> {
        let count = self.columns.len();
        self.cell()
            .filter(|_| count == 1)
            .ok_or_else(|| de::Error::invalid_length(count, &"one column"))
    }
}

impl<'de> de::SeqAccess<'de> for Row<'_> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        let column = Some(self.next);
        self.cell()
            .map(|cell| seed.deserialize(cell))
            .transpose()
            .map_err(|error| Mismatch { column, ..error })
    }
}

impl<'de> de::MapAccess<'de> for Row<'_> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        let name = self
            .columns
            .get(self.next)
            .map(|column| column.name.as_str());
        name.map(|name| seed.deserialize(name.into_deserializer()))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        de::SeqAccess::next_element_seed(self, seed)?
            .ok_or_else(|| Mismatch::new("no column is left"))
    }
}

/// Methods that read the only column.
macro_rules! single {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Mismatch> {
            self.only()?.$method($($name,)* visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Row<'_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if TimeType::of::<V::Value>().is_some() {
            return self.only()?.deserialize_any(visitor);
        }

        let mut names = BTreeSet::new();
        if let Some(Column { name, .. }) = self
            .columns
            .iter()
            .find(|column| !names.insert(&column.name))
        {
            return Err(de::Error::custom(format_args!(
                "two columns have the name {name:?}: rename one with AS"
            )));
        }
        visitor.visit_map(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.columns {
            [only] if !fields.contains(&&*only.name) => {
                self.only()?.deserialize_struct(name, fields, visitor)
            }
            _ => visitor.visit_map(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.columns.len() == 1 {
            self.only()?.deserialize_seq(visitor)
        } else {
            visitor.visit_seq(self)
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.columns.len() {
            count if count == length => visitor.visit_seq(self),
            1 => self.only()?.deserialize_seq(visitor),
            count => Err(de::Error::invalid_length(count, &visitor)),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let is_none =
            self.columns.len() == 1 && self.values.as_slice().first().is_some_and(is_none);
        if is_none {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        if is_json(name) {
            return self.only()?.deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_unit()
    }

    single! {
        deserialize_bool() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_char() deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    serde::forward_to_deserialize_any!(map unit_struct identifier ignored_any);
}
