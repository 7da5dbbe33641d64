//! Serializes Rust values to the parameters of a statement.

use std::any::type_name;
use std::fmt;
use std::time::SystemTime;

use serde::de::IgnoredAny;
use serde::ser::{self, Impossible, Serialize, Serializer};

use super::times::{self, RustDateTimeType};
use super::value::{JSON_NEWTYPE, JSON_TEXT_NEWTYPE, Value};
use crate::Refused;

/// `TestHost` shows decimals and the elements of lists as texts. A runner gets them as JSON, which has numbers.
const NUMBERS_KEEP_THEIR_TYPE: bool = cfg!(target_family = "wasm");

/// The parameters of a statement.
pub(crate) struct StatementParameters {
    pub(crate) values: Vec<Value>,
    /// The first one that [`is_ambiguous_json`].
    pub(crate) ambiguous_json_index: Option<usize>,
}

/// Converts a tuple or a list to one value for each parameter. A plain value is one parameter,
/// because `(id)` is likely meant to be `(id,)`.
pub(crate) fn serialize<T: Serialize + ?Sized>(
    parameters: &T,
) -> Result<StatementParameters, Refused> {
    let single = |value| StatementParameters {
        ambiguous_json_index: is_ambiguous_json::<T>(&value).then_some(0),
        values: vec![value],
    };
    if let Some(time) = to_time_value(parameters) {
        return Ok(single(time));
    }

    match parameters.serialize(SERIALIZER) {
        Ok(SerializedParameter::Unit) => Ok(StatementParameters {
            values: Vec::new(),
            ambiguous_json_index: None,
        }),
        Ok(SerializedParameter::Single(Value::Text(digits))) if is_decimal::<T>() => {
            Ok(single(exact_number(digits)))
        }
        Ok(SerializedParameter::Single(value)) => Ok(single(value)),
        Ok(SerializedParameter::List(list)) => Ok(StatementParameters {
            values: list.values,
            ambiguous_json_index: list.ambiguous_json_index,
        }),
        Err(SqlParameterError::Nested | SqlParameterError::SystemTime) => {
            Err(Refused::Invalid(format!(
                "parameters: expected a tuple, a slice or (), got {}: write one parameter as (value,)",
                type_name::<T>()
            )))
        }
        Err(SqlParameterError::Unwritable(name)) => Err(Refused::Invalid(format!(
            "parameters: serde cannot write this {name}: in JSON, the keys of a map must be strings or numbers"
        ))),
    }
}

/// Converts one parameter. A struct, a map or a nested list becomes JSON.
fn to_value<T: Serialize + ?Sized>(value: &T) -> Result<Value, SqlParameterError> {
    if let Some(time) = to_time_value(value) {
        return Ok(time);
    }

    match value.serialize(SERIALIZER) {
        Ok(SerializedParameter::Unit) => Ok(Value::Null),
        Ok(SerializedParameter::Single(Value::Text(digits))) if is_decimal::<T>() => {
            Ok(exact_number(digits))
        }
        Ok(SerializedParameter::Single(value)) => Ok(value),
        Ok(SerializedParameter::List(list)) => match list.into_flat_value() {
            Some(flat) => Ok(flat),
            None => to_json_value(value),
        },
        Err(SqlParameterError::Nested) => to_json_value(value),
        Err(SqlParameterError::SystemTime) => {
            to_system_time_value(value).ok_or(SqlParameterError::Unwritable(type_name::<T>()))
        }
        Err(error) => Err(error),
    }
}

fn to_json_value<T: Serialize + ?Sized>(value: &T) -> Result<Value, SqlParameterError> {
    serde_json::to_string(value)
        .map(Value::Json)
        .map_err(|_| SqlParameterError::Unwritable(type_name::<T>()))
}

/// A time as the text that databases read. `None` if its form in serde needs no change.
fn to_time_value<T: Serialize + ?Sized>(value: &T) -> Option<Value> {
    let time_type = RustDateTimeType::detect::<T>()?;
    let compact = ParameterSerializer {
        is_human_readable: false,
    };

    let text = match value.serialize(compact).ok()? {
        SerializedParameter::Single(Value::Text(text)) => times::moved_to_utc(&text)?,
        SerializedParameter::List(list) => time_type.parameter_from_numbers(&list.integers()?)?,
        SerializedParameter::Unit | SerializedParameter::Single(_) => return None,
    };
    Some(Value::Text(text))
}

/// Converts a value that serializes like a `SystemTime` to RFC 3339 text.
fn to_system_time_value<T: Serialize + ?Sized>(value: &T) -> Option<Value> {
    let json = serde_json::to_vec(value).ok()?;
    let time: SystemTime = serde_json::from_slice(&json).ok()?;

    times::system_time_text(time).map(Value::Text)
}

/// Whether `T` is a `serde_json::Value` that was sent as a value which a JSON column accepts, but stores as another.
fn is_ambiguous_json<T: ?Sized>(sent: &Value) -> bool {
    let is_json = || type_name::<T>().contains(type_name::<serde_json::Value>());

    match sent {
        // In an `Option`, it is most likely `None`.
        Value::Null => times::crate_and_name::<T>() == Some(("serde_json", "Value")),
        Value::Boolean(_) => is_json(),
        Value::Text(text) => is_json() && serde_json::from_str::<IgnoredAny>(text).is_ok(),
        _ => false,
    }
}

fn is_decimal<T: ?Sized>() -> bool {
    matches!(
        times::crate_and_name::<T>(),
        Some(("rust_decimal", "Decimal") | ("bigdecimal", "BigDecimal"))
    )
}

/// A number that may fit neither `i64` nor `f64`. The runner sends a JSON number with all its digits.
fn exact_number(digits: String) -> Value {
    if !NUMBERS_KEEP_THEIR_TYPE {
        return Value::Text(digits);
    }
    match digits.parse() {
        Ok(integer) => Value::Integer(integer),
        Err(_) => Value::Json(digits),
    }
}

enum SerializedParameter {
    Unit,
    Single(Value),
    List(ParameterListSerializer),
}

/// Why [`ParameterSerializer`] has produced neither a plain value nor a list.
#[derive(Debug)]
enum SqlParameterError {
    /// The value is a struct, a map or a variant with data, and must be sent as JSON.
    Nested,
    /// The value is a `SystemTime`, and must be sent as text.
    SystemTime,
    /// Serialization has failed. Holds the type's name, as serde's message may quote the value.
    Unwritable(&'static str),
}

impl fmt::Display for SqlParameterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no plain value")
    }
}

impl std::error::Error for SqlParameterError {}

impl ser::Error for SqlParameterError {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Unwritable("value")
    }
}

#[derive(Default)]
struct ParameterListSerializer {
    values: Vec<Value>,
    /// The values that were `u8`.
    bytes: Vec<u8>,
    ambiguous_json_index: Option<usize>,
}

/// Serde writes bytes like any other list. Only the element type distinguishes empty bytes from an
/// empty array.
fn is_byte<T: ?Sized>() -> bool {
    type_name::<T>().trim_start_matches('&') == type_name::<u8>()
}

fn as_byte(value: &Value) -> Option<u8> {
    if let Value::Integer(number) = value {
        u8::try_from(*number).ok()
    } else {
        None
    }
}

impl ParameterListSerializer {
    fn push<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), SqlParameterError> {
        let value = to_value(element)?;
        if is_byte::<T>()
            && let Some(byte) = as_byte(&value)
        {
            self.bytes.push(byte);
        }

        if is_ambiguous_json::<T>(&value) {
            self.ambiguous_json_index.get_or_insert(self.values.len());
        }

        self.values.push(value);
        Ok(())
    }

    fn integers(&self) -> Option<Vec<i64>> {
        let integer = |value: &Value| match value {
            Value::Integer(integer) => Some(*integer),
            _ => None,
        };
        self.values.iter().map(integer).collect()
    }

    /// The list as a JSON array, in which numbers and booleans keep their types.
    /// `None` if it has only texts and nulls, or if an element is no JSON scalar.
    fn to_json_array(&self) -> Option<Value> {
        let is_text = |value: &Value| matches!(value, Value::Null | Value::Text(_));
        if self.values.iter().all(is_text) {
            return None;
        }

        let mut elements = Vec::new();
        for value in &self.values {
            elements.push(match value {
                Value::Null => "null".to_owned(),
                Value::Boolean(boolean) => boolean.to_string(),
                Value::Integer(integer) => integer.to_string(),
                Value::Real(real) if real.is_finite() => real.to_string(),
                Value::Text(text) => serde_json::to_string(text).ok()?,
                _ => return None,
            });
        }
        Some(Value::Json(format!("[{}]", elements.join(","))))
    }

    /// The list as bytes or as a one-dimensional array. `None` if it has a nested element.
    fn into_flat_value(self) -> Option<Value> {
        let has_only_bytes = !self.bytes.is_empty() && self.bytes.len() == self.values.len();
        if has_only_bytes {
            return Some(Value::Bytes(self.bytes));
        }
        if NUMBERS_KEEP_THEIR_TYPE && let Some(array) = self.to_json_array() {
            return Some(array);
        }

        let mut texts = Vec::with_capacity(self.values.len());
        for value in self.values {
            texts.push(match value {
                Value::Null => None,
                Value::Boolean(boolean) => Some(boolean.to_string()),
                Value::Integer(integer) => Some(integer.to_string()),
                Value::Real(real) => Some(real.to_string()),
                Value::Text(text) => Some(text),
                Value::Bytes(_) | Value::Json(_) | Value::Texts(_) => return None,
            });
        }
        Some(Value::Texts(texts))
    }
}

macro_rules! impl_list_serializers {
    ($($kind:ident $method:ident),*) => {$(
        impl ser::$kind for ParameterListSerializer {
            type Ok = SerializedParameter;
            type Error = SqlParameterError;

            fn $method<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), SqlParameterError> {
                self.push(element)
            }

            fn end(self) -> Result<SerializedParameter, SqlParameterError> {
                Ok(SerializedParameter::List(self))
            }
        }
    )*};
}

impl_list_serializers! {
    SerializeSeq serialize_element,
    SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field
}

/// Serializes plain values and lists. Returns a [`SqlParameterError`] for everything else.
struct ParameterSerializer {
    /// If false, the crate time writes numbers, whatever its features are.
    is_human_readable: bool,
}

const SERIALIZER: ParameterSerializer = ParameterSerializer {
    is_human_readable: true,
};

type UnsupportedSerializer = Impossible<SerializedParameter, SqlParameterError>;

macro_rules! serialize_scalars {
    ($($method:ident($type:ty) $case:ident),*) => {$(
        fn $method(self, value: $type) -> Result<SerializedParameter, SqlParameterError> {
            Ok(SerializedParameter::Single(Value::$case(value.into())))
        }
    )*};
}

/// Defines the methods for integers that may not fit an `i64`.
macro_rules! serialize_wide_integers {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, value: $type) -> Result<SerializedParameter, SqlParameterError> {
            let number = match i64::try_from(value) {
                Ok(integer) => Value::Integer(integer),
                Err(_) => exact_number(value.to_string()),
            };
            Ok(SerializedParameter::Single(number))
        }
    )*};
}

impl Serializer for ParameterSerializer {
    type Ok = SerializedParameter;
    type Error = SqlParameterError;
    type SerializeSeq = ParameterListSerializer;
    type SerializeTuple = ParameterListSerializer;
    type SerializeTupleStruct = ParameterListSerializer;
    type SerializeTupleVariant = UnsupportedSerializer;
    type SerializeMap = UnsupportedSerializer;
    type SerializeStruct = UnsupportedSerializer;
    type SerializeStructVariant = UnsupportedSerializer;

    serialize_scalars! {
        serialize_bool(bool) Boolean, serialize_f32(f32) Real, serialize_f64(f64) Real,
        serialize_i8(i8) Integer, serialize_i16(i16) Integer,
        serialize_i32(i32) Integer, serialize_i64(i64) Integer,
        serialize_u8(u8) Integer, serialize_u16(u16) Integer, serialize_u32(u32) Integer,
        serialize_char(char) Text, serialize_str(&str) Text, serialize_bytes(&[u8]) Bytes
    }

    serialize_wide_integers!(
        serialize_u64(u64),
        serialize_i128(i128),
        serialize_u128(u128)
    );

    fn is_human_readable(&self) -> bool {
        self.is_human_readable
    }

    fn serialize_none(self) -> Result<SerializedParameter, SqlParameterError> {
        Ok(SerializedParameter::Single(Value::Null))
    }

    fn serialize_some<T: Serialize + ?Sized>(
        self,
        value: &T,
    ) -> Result<SerializedParameter, SqlParameterError> {
        to_value(value).map(SerializedParameter::Single)
    }

    fn serialize_unit(self) -> Result<SerializedParameter, SqlParameterError> {
        Ok(SerializedParameter::Unit)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<SerializedParameter, SqlParameterError> {
        Ok(SerializedParameter::Unit)
    }

    fn serialize_unit_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
    ) -> Result<SerializedParameter, SqlParameterError> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &str,
        value: &T,
    ) -> Result<SerializedParameter, SqlParameterError> {
        if name == JSON_NEWTYPE {
            return to_json_value(value).map(SerializedParameter::Single);
        }

        let inner = match to_value(value)? {
            Value::Text(text) if name == JSON_TEXT_NEWTYPE => Value::Json(text),
            other => other,
        };
        Ok(SerializedParameter::Single(inner))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(
        self,
        elements: I,
    ) -> Result<SerializedParameter, SqlParameterError> {
        let elements = elements.into_iter();
        if is_byte::<I::Item>() {
            let bytes = elements.filter_map(|element| as_byte(&to_value(&element).ok()?));
            return Ok(SerializedParameter::Single(Value::Bytes(bytes.collect())));
        }

        let mut list = ParameterListSerializer::default();
        for element in elements {
            list.push(&element)?;
        }
        Ok(SerializedParameter::List(list))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<ParameterListSerializer, SqlParameterError> {
        Ok(ParameterListSerializer::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<ParameterListSerializer, SqlParameterError> {
        Ok(ParameterListSerializer::default())
    }

    fn serialize_tuple_struct(
        self,
        _: &str,
        _: usize,
    ) -> Result<ParameterListSerializer, SqlParameterError> {
        Ok(ParameterListSerializer::default())
    }

    fn serialize_newtype_variant<T: ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: &T,
    ) -> Result<SerializedParameter, SqlParameterError> {
        Err(SqlParameterError::Nested)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: usize,
    ) -> Result<UnsupportedSerializer, SqlParameterError> {
        Err(SqlParameterError::Nested)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<UnsupportedSerializer, SqlParameterError> {
        Err(SqlParameterError::Nested)
    }

    fn serialize_struct(
        self,
        name: &str,
        _: usize,
    ) -> Result<UnsupportedSerializer, SqlParameterError> {
        match name {
            "SystemTime" => Err(SqlParameterError::SystemTime),
            _ => Err(SqlParameterError::Nested),
        }
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: usize,
    ) -> Result<UnsupportedSerializer, SqlParameterError> {
        Err(SqlParameterError::Nested)
    }
}
