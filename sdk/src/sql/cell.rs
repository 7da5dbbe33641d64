//! Deserializes the value of one column.

use std::{fmt, vec};

use serde::de::value::SeqDeserializer;
use serde::de::{self, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;

use super::times::RustDateTimeType;
use super::{Column, Value, cell_checks};

/// An `f64` represents every integer up to this one exactly.
const EXACT_INTEGER_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// Why a value cannot be read as the requested type. It must never quote the value, so it replaces
/// serde's messages.
#[derive(Debug)]
pub(super) struct ColumnDecodeError {
    pub(super) reason: String,
    /// The index of the column, once it is known.
    pub(super) column: Option<usize>,
    /// Whether two columns were meant for one field.
    pub(super) is_duplicate_field: bool,
}

impl ColumnDecodeError {
    pub(super) fn new(reason: impl fmt::Display) -> Self {
        Self {
            reason: reason.to_string(),
            column: None,
            is_duplicate_field: false,
        }
    }
}

impl fmt::Display for ColumnDecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for ColumnDecodeError {}

impl de::Error for ColumnDecodeError {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::new("the type that it is read as does not take this value")
    }

    fn invalid_type(got: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let got = match got {
            Unexpected::Unit => "NULL: read it as an Option",
            Unexpected::Bool(_) => "a boolean",
            Unexpected::Signed(_) | Unexpected::Unsigned(_) => "an integer",
            Unexpected::Float(_) => "a float",
            Unexpected::Str(_) => "text",
            Unexpected::Bytes(_) => "bytes",
            Unexpected::Seq => "a list",
            _ => "another type",
        };
        Self::new(format_args!("expected {expected}, got {got}"))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(format_args!(
            "expected {expected}, got a value that does not fit"
        ))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self::new(format_args!("expected {expected}, got {length} values"))
    }

    fn unknown_variant(_: &str, expected: &[&str]) -> Self {
        Self::new(format_args!(
            "expected one of {expected:?}, got another text"
        ))
    }

    fn unknown_field(_: &str, expected: &[&str]) -> Self {
        Self::new(format_args!("expected only {expected:?}"))
    }

    fn missing_field(field: &str) -> Self {
        Self::new(format_args!("{field:?} is missing"))
    }

    fn duplicate_field(field: &str) -> Self {
        Self {
            is_duplicate_field: true,
            ..Self::new(format_args!("{field:?} is there twice: rename one with AS"))
        }
    }
}

/// The value of a column, or an element of an array.
pub(super) struct CellDeserializer<'a> {
    pub(super) value: Value,
    pub(super) column: &'a Column,
    /// Whether the session has another time zone than UTC.
    pub(super) is_outside_utc: bool,
    /// Whether its row is read as a map or a list, so that the handler has chosen no type for this column.
    pub(super) is_in_collection: bool,
    /// Whether the value is an element of an array. Elements arrive as text, whatever their type.
    pub(super) is_element: bool,
}

type JsonReader<'a> = serde_json::Deserializer<serde_json::de::IoRead<&'a [u8]>>;

/// Calls `read` with a JSON deserializer for `text`, and rejects trailing characters.
fn from_json<T>(
    text: &str,
    read: impl FnOnce(&mut JsonReader<'_>) -> serde_json::Result<T>,
) -> Result<T, ColumnDecodeError> {
    let mut reader = serde_json::Deserializer::from_reader(text.as_bytes());
    let value = read(&mut reader).map_err(redact_json_error)?;
    reader.end().map_err(redact_json_error)?;

    Ok(value)
}

/// Rewords an error of serde_json, so that it quotes no value.
fn redact_json_error(error: serde_json::Error) -> ColumnDecodeError {
    let original = error.to_string();
    let line = error.line();
    let column = error.column();

    let reason = if !error.is_data() {
        format!("expected JSON, got other text, at line {line} column {column}")
    } else if original.starts_with("missing field") {
        format!("its JSON has a {original}")
    } else {
        format!("its JSON has another type or value than expected, at line {line} column {column}")
    };
    ColumnDecodeError::new(reason)
}

impl CellDeserializer<'_> {
    fn check_zone(&self, target: Option<RustDateTimeType>) {
        if let (Value::Text(text), Some(target)) = (&self.value, target)
            && self.is_outside_utc
        {
            cell_checks::check_time_outside_utc(self.column, text, target);
        }
    }

    /// The cell's time as the list of numbers from which `target` deserializes.
    /// `None` if the cell has no time, or if `target` reads no such list.
    fn time_numbers(
        &self,
        target: Option<RustDateTimeType>,
    ) -> Option<SeqDeserializer<vec::IntoIter<i64>, ColumnDecodeError>> {
        let Value::Text(text) = &self.value else {
            return None;
        };
        let numbers = target?.numbers_from_column(text)?;

        Some(SeqDeserializer::new(numbers.into_iter()))
    }

    /// Also accepts a float or a decimal's text, if it is exactly an integer.
    fn deserialize_integer<'de, V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        let text = match &self.value {
            Value::Text(text) => text,
            &Value::Real(real) if real.fract() == 0.0 && real.abs() <= EXACT_INTEGER_MAX as f64 => {
                return visitor.visit_i64(real as i64);
            }
            _ => return self.deserialize_any(visitor),
        };

        let digits = match text.split_once('.') {
            Some((whole, fraction)) if fraction.bytes().all(|digit| digit == b'0') => whole,
            _ => text,
        };

        if let Ok(number) = digits.parse() {
            visitor.visit_i64(number)
        } else if let Ok(number) = digits.parse() {
            visitor.visit_u64(number)
        } else if let Ok(number) = digits.parse() {
            visitor.visit_i128(number)
        } else if let Ok(number) = digits.parse() {
            visitor.visit_u128(number)
        } else {
            Err(de::Error::invalid_value(Unexpected::Unit, &visitor))
        }
    }

    /// Rejects decimals and large integers, which would lose digits in a float.
    fn deserialize_float<'de, V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        let type_name = self.column.type_name.to_ascii_lowercase();
        let is_decimal = type_name.contains("numeric") || type_name.contains("decimal");

        match &self.value {
            Value::Text(_) if is_decimal => Err(ColumnDecodeError::new(
                "expected a float, got a decimal: read it as String or a decimal type, or cast it in the statement",
            )),
            Value::Text(text) if self.is_element => {
                visitor.visit_f64(text.parse().map_err(de::Error::custom)?)
            }
            Value::Integer(number) if number.unsigned_abs() > EXACT_INTEGER_MAX => {
                Err(de::Error::invalid_value(Unexpected::Unit, &visitor))
            }
            _ => self.deserialize_any(visitor),
        }
    }
}

impl<'de> IntoDeserializer<'de, ColumnDecodeError> for CellDeserializer<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Defines deserializer methods that only call the method `$target`.
macro_rules! forward_to {
    ($target:ident: $($method:ident($($type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $(_: $type,)*
            visitor: V,
        ) -> Result<V::Value, ColumnDecodeError> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for CellDeserializer<'_> {
    type Error = ColumnDecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ColumnDecodeError> {
        let time_type = RustDateTimeType::detect::<V::Value>();
        self.check_zone(time_type);
        if let Some(numbers) = self.time_numbers(time_type) {
            return numbers.deserialize_any(visitor);
        }

        if !self.is_in_collection && !self.is_element {
            cell_checks::check_json::<V::Value>(self.column, &self.value);
        }

        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Boolean(value) => visitor.visit_bool(value),
            Value::Integer(value) => visitor.visit_i64(value),
            Value::Real(value) => visitor.visit_f64(value),
            Value::Text(text) => visitor.visit_string(text),
            Value::Bytes(bytes) => SeqDeserializer::new(bytes.into_iter()).deserialize_any(visitor),
            Value::Json(text) => from_json(&text, |json| json.deserialize_any(visitor)),
            Value::Texts(texts) => {
                let cell = |text: Option<String>| CellDeserializer {
                    value: text.map_or(Value::Null, Value::Text),
                    column: self.column,
                    is_outside_utc: self.is_outside_utc,
                    is_in_collection: self.is_in_collection,
                    is_element: true,
                };
                SeqDeserializer::new(texts.into_iter().map(cell)).deserialize_any(visitor)
            }
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ColumnDecodeError> {
        match &self.value {
            Value::Integer(number @ (0 | 1)) => visitor.visit_bool(*number == 1),
            Value::Text(text)
                if self.is_element && matches!(&**text, "t" | "true" | "f" | "false") =>
            {
                visitor.visit_bool(text.starts_with('t'))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        let time_type = RustDateTimeType::detect::<V::Value>();
        self.check_zone(time_type);

        match self.value {
            Value::Integer(number) => visitor.visit_string(number.to_string()),
            Value::Real(number) => visitor.visit_string(number.to_string()),
            Value::Json(text) => visitor.visit_string(text),
            Value::Text(text) => {
                let time = time_type.and_then(|time_type| time_type.text_from_column(&text));
                visitor.visit_string(time.unwrap_or(text))
            }
            _ => self.deserialize_byte_buf(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        match self.value {
            Value::Bytes(bytes) => visitor.visit_byte_buf(bytes),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        if !is_null(&self.value) {
            return visitor.visit_some(self);
        }

        cell_checks::check_json::<V::Value>(self.column, &self.value);
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        cell_checks::check_json::<V::Value>(self.column, &self.value);

        match &self.value {
            Value::Text(text) | Value::Json(text) if is_json_wrapper(name) => {
                from_json(text, |json| json.deserialize_newtype_struct(name, visitor))
            }
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ColumnDecodeError> {
        // A database without arrays keeps one as a JSON list of texts.
        if let Value::Text(text) | Value::Json(text) = &self.value
            && let Ok(texts) = serde_json::from_str(text)
        {
            let array = CellDeserializer {
                value: Value::Texts(texts),
                ..self
            };
            return array.deserialize_any(visitor);
        }

        self.deserialize_map(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ColumnDecodeError> {
        let time_type = RustDateTimeType::detect::<V::Value>();
        self.check_zone(time_type);
        if let Some(numbers) = self.time_numbers(time_type) {
            return numbers.deserialize_any(visitor);
        }

        match &self.value {
            Value::Text(text) => from_json(text, |json| json.deserialize_any(visitor)),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        let time_type = (name == "SystemTime").then_some(RustDateTimeType::System);
        self.check_zone(time_type);
        match self.time_numbers(time_type) {
            Some(numbers) => numbers.deserialize_any(visitor),
            None => self.deserialize_map(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        match &self.value {
            Value::Text(text) if !text.starts_with(['{', '"']) => {
                visitor.visit_enum(text.as_str().into_deserializer())
            }
            Value::Text(text) | Value::Json(text) => {
                from_json(text, |json| json.deserialize_enum(name, variants, visitor))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> Result<V::Value, ColumnDecodeError> {
        visitor.visit_unit()
    }

    forward_to! { deserialize_integer:
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
    }
    forward_to!(deserialize_float: deserialize_f32() deserialize_f64());
    forward_to!(deserialize_string: deserialize_str());
    forward_to!(deserialize_byte_buf: deserialize_bytes());
    forward_to!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&str, usize));
    forward_to_deserialize_any!(char unit unit_struct identifier);
}

/// Whether the value is SQL's `NULL` or JSON's `null`. An `Option` reads both as `None`.
pub(super) fn is_null(value: &Value) -> bool {
    matches!(value, Value::Null) || matches!(value, Value::Json(text) if text == "null")
}

/// Whether this is the name of [`Json`](super::Json), or of serde_json's `RawValue`.
///
/// The latter is private to serde_json. If its test fails after an upgrade, see `TOKEN` in `raw.rs` there.
pub(super) fn is_json_wrapper(name: &str) -> bool {
    name == super::value::JSON_NEWTYPE || name.starts_with("$serde_json")
}
