//! From the value of a column to what serde reads.

use std::{fmt, vec};

use serde::de::value::SeqDeserializer;
use serde::de::{self, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;

use super::Value;
use super::times::TimeType;

/// The largest integer up to which a float has all of them.
const EXACT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// Why a value is not what it is read as. It never quotes the value, so it drops what serde says of it.
#[derive(Debug)]
pub(super) struct Mismatch {
    pub(super) why: String,
    /// The index of the column, once it is known.
    pub(super) column: Option<usize>,
}

impl Mismatch {
    pub(super) fn new(why: impl fmt::Display) -> Self {
        Self {
            why: why.to_string(),
            column: None,
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Mismatch {}

impl de::Error for Mismatch {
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
        Self::new(format_args!("{field:?} is there twice: rename one with AS"))
    }
}

/// The value of a column, or an element of an array.
pub(super) struct Cell<'a> {
    pub(super) value: Value,
    /// The type of the column.
    pub(super) type_name: &'a str,
    /// An element is text, whatever its type.
    pub(super) is_element: bool,
}

type JsonReader<'a> = serde_json::Deserializer<serde_json::de::IoRead<&'a [u8]>>;

fn from_json<T>(
    text: &str,
    read: impl FnOnce(&mut JsonReader<'_>) -> serde_json::Result<T>,
) -> Result<T, Mismatch> {
    let mut reader = serde_json::Deserializer::from_reader(text.as_bytes());
    read(&mut reader).and_then(|value| reader.end().map(|()| value)).map_err(|error| {
        let (said, line, column) = (error.to_string(), error.line(), error.column());
        Mismatch::new(match error.is_data() {
            true if said.starts_with("missing field") => format!("its JSON has a {said}"),
            true => {
                format!("its JSON has another type or value than expected, at line {line} column {column}")
            }
            false => format!("expected JSON, got other text, at line {line} column {column}"),
        })
    })
}

impl Cell<'_> {
    /// The numbers from which this type is read, if it reads numbers and the cell has a time.
    fn time_numbers(
        &self,
        target: Option<TimeType>,
    ) -> Option<SeqDeserializer<vec::IntoIter<i64>, Mismatch>> {
        let Value::Text(text) = &self.value else {
            return None;
        };
        let numbers = target?.numbers_from_column(text)?;

        Some(SeqDeserializer::new(numbers.into_iter()))
    }

    fn integer<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let text = match &self.value {
            Value::Text(text) => text,
            &Value::Real(real) if real.fract() == 0.0 && real.abs() <= EXACT_MAX as f64 => {
                return visitor.visit_i64(real as i64);
            }
            _ => return self.deserialize_any(visitor),
        };
        let whole = text
            .split_once('.')
            .filter(|(_, places)| places.bytes().all(|digit| digit == b'0'));
        let whole = whole.map_or(&**text, |(whole, _)| whole);
        match (whole.parse(), whole.parse(), whole.parse(), whole.parse()) {
            (Ok(number), ..) => visitor.visit_i64(number),
            (_, Ok(number), ..) => visitor.visit_u64(number),
            (.., Ok(number), _) => visitor.visit_i128(number),
            (.., Ok(number)) => visitor.visit_u128(number),
            _ => Err(de::Error::invalid_value(Unexpected::Unit, &visitor)),
        }
    }

    fn float<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let type_name = self.type_name.to_ascii_lowercase();
        let is_decimal = type_name.contains("numeric") || type_name.contains("decimal");
        match &self.value {
            Value::Text(_) if is_decimal => Err(Mismatch::new(
                "expected a float, got a decimal: read it as String or a decimal type, or cast it in the statement",
            )),
            Value::Text(text) if self.is_element => {
                visitor.visit_f64(text.parse().map_err(de::Error::custom)?)
            }
            Value::Integer(number) if number.unsigned_abs() > EXACT_MAX => {
                Err(de::Error::invalid_value(Unexpected::Unit, &visitor))
            }
            _ => self.deserialize_any(visitor),
        }
    }
}

impl<'de> IntoDeserializer<'de, Mismatch> for Cell<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Methods that do what another one does.
macro_rules! same {
    ($target:ident: $($method:ident($($type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $type,)* visitor: V) -> Result<V::Value, Mismatch> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Cell<'_> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if let Some(numbers) = self.time_numbers(TimeType::of::<V::Value>()) {
            return numbers.deserialize_any(visitor);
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
                let cell = |text: Option<String>| Cell {
                    value: text.map_or(Value::Null, Value::Text),
                    type_name: self.type_name,
                    is_element: true,
                };
                SeqDeserializer::new(texts.into_iter().map(cell)).deserialize_any(visitor)
            }
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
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

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.value {
            Value::Integer(number) => visitor.visit_string(number.to_string()),
            Value::Real(number) => visitor.visit_string(number.to_string()),
            Value::Json(text) => visitor.visit_string(text),
            Value::Text(text) => {
                let time = TimeType::of::<V::Value>().and_then(|it| it.text_from_column(&text));
                visitor.visit_string(time.unwrap_or(text))
            }
            _ => self.deserialize_byte_buf(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.value {
            Value::Bytes(bytes) => visitor.visit_byte_buf(bytes),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if is_none(&self.value) {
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
        match &self.value {
            Value::Text(text) | Value::Json(text) if is_json(name) => {
                from_json(text, |json| json.deserialize_newtype_struct(name, visitor))
            }
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        // A database without arrays keeps one as a JSON list of texts.
        if let Value::Text(text) | Value::Json(text) = &self.value
            && let Ok(texts) = serde_json::from_str(text)
        {
            return Cell {
                value: Value::Texts(texts),
                ..self
            }
            .deserialize_any(visitor);
        }
        self.deserialize_map(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if let Some(numbers) = self.time_numbers(TimeType::of::<V::Value>()) {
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
    ) -> Result<V::Value, Mismatch> {
        match self.time_numbers((name == "SystemTime").then_some(TimeType::System)) {
            Some(numbers) => numbers.deserialize_any(visitor),
            None => self.deserialize_map(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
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

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_unit()
    }

    same! { integer:
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
    }
    same!(float: deserialize_f32() deserialize_f64());
    same!(deserialize_string: deserialize_str());
    same!(deserialize_byte_buf: deserialize_bytes());
    same!(deserialize_seq: deserialize_tuple(usize) deserialize_tuple_struct(&str, usize));
    forward_to_deserialize_any!(char unit unit_struct identifier);
}

/// Whether an `Option` reads this as `None`.
pub(super) fn is_none(value: &Value) -> bool {
    matches!(value, Value::Null) || matches!(value, Value::Json(text) if text == "null")
}

/// Whether this is the name of [`Json`](super::Json), or of serde_json's `RawValue`.
pub(super) fn is_json(name: &str) -> bool {
    name == super::value::JSON || name.starts_with("$serde_json")
}
