//! From what serde writes to the parameters of a statement.

use std::any::type_name;
use std::fmt;
use std::time::SystemTime;

use serde::ser::{self, Impossible, Serialize, Serializer};

use super::times::{self, TimeType};
use super::value::{JSON, JSON_TEXT, Value};
use crate::Refused;

/// `TestHost` shows decimals and the elements of lists as texts. A runner gets them as JSON, which has numbers.
const NUMBERS_KEEP_THEIR_TYPE: bool = cfg!(target_family = "wasm");

/// The parameters in a tuple or a list. A plain value is one parameter, as `(id)` is likely meant to be `(id,)`.
pub(crate) fn all<T: Serialize + ?Sized>(parameters: &T) -> Result<Vec<Value>, Refused> {
    if let Some(time) = time(parameters) {
        return Ok(vec![time]);
    }

    match parameters.serialize(FLAT) {
        Ok(Shape::Unit) => Ok(Vec::new()),
        Ok(Shape::One(Value::Text(digits))) if is_decimal::<T>() => Ok(vec![exact_number(digits)]),
        Ok(Shape::One(value)) => Ok(vec![value]),
        Ok(Shape::List(list)) => Ok(list.values),
        Err(Stop::Nested | Stop::SystemTime) => Err(Refused::Invalid(format!(
            "parameters: expected a tuple, a slice or (), got {}: write one parameter as (value,)",
            type_name::<T>()
        ))),
        Err(Stop::Unwritable(name)) => Err(Refused::Invalid(format!(
            "parameters: serde cannot write this {name}: in JSON, the keys of a map must be strings or numbers"
        ))),
    }
}

fn one<T: Serialize + ?Sized>(value: &T) -> Result<Value, Stop> {
    if let Some(time) = time(value) {
        return Ok(time);
    }

    match value.serialize(FLAT) {
        Ok(Shape::Unit) => Ok(Value::Null),
        Ok(Shape::One(Value::Text(digits))) if is_decimal::<T>() => Ok(exact_number(digits)),
        Ok(Shape::One(value)) => Ok(value),
        Ok(Shape::List(list)) => list.flat().map_or_else(|| json(value), Ok),
        Err(Stop::Nested) => json(value),
        Err(Stop::SystemTime) => system_time(value).ok_or(Stop::Unwritable(type_name::<T>())),
        Err(stop) => Err(stop),
    }
}

fn json<T: Serialize + ?Sized>(value: &T) -> Result<Value, Stop> {
    serde_json::to_string(value)
        .map(Value::Json)
        .map_err(|_| Stop::Unwritable(type_name::<T>()))
}

/// A time as the text that databases read. `None` if its form in serde needs no change.
fn time<T: Serialize + ?Sized>(value: &T) -> Option<Value> {
    let time_type = TimeType::of::<T>()?;
    let compact = Flat {
        is_human_readable: false,
    };

    let text = match value.serialize(compact).ok()? {
        Shape::One(Value::Text(text)) => times::moved_to_utc(&text)?,
        Shape::List(list) => time_type.parameter_from_numbers(&list.integers()?)?,
        Shape::Unit | Shape::One(_) => return None,
    };
    Some(Value::Text(text))
}

fn system_time<T: Serialize + ?Sized>(value: &T) -> Option<Value> {
    let json = serde_json::to_vec(value).ok()?;
    let time: SystemTime = serde_json::from_slice(&json).ok()?;

    times::system_time_text(time).map(Value::Text)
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

enum Shape {
    Unit,
    One(Value),
    List(List),
}

/// Why [`Flat`] has no shape for a value.
#[derive(Debug)]
enum Stop {
    /// It is to be JSON.
    Nested,
    SystemTime,
    /// Has the name of the type. What serde said may quote the value.
    Unwritable(&'static str),
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no plain value")
    }
}

impl std::error::Error for Stop {}

impl ser::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Unwritable("value")
    }
}

#[derive(Default)]
struct List {
    values: Vec<Value>,
    /// The values that were `u8`.
    bytes: Vec<u8>,
}

/// Serde writes bytes like any other list. Only the type of its elements tells an empty one from an empty array.
fn is_byte<T: ?Sized>() -> bool {
    type_name::<T>().trim_start_matches('&') == type_name::<u8>()
}

fn byte(value: &Value) -> Option<u8> {
    if let Value::Integer(number) = value {
        u8::try_from(*number).ok()
    } else {
        None
    }
}

impl List {
    fn push<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Stop> {
        let value = one(element)?;
        self.bytes.extend(byte(&value).filter(|_| is_byte::<T>()));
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

    /// The list as JSON, if it has a number or a boolean, and JSON has all its values.
    fn typed(&self) -> Option<Value> {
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

    /// Bytes or an array, unless something is nested in it.
    fn flat(self) -> Option<Value> {
        if !self.bytes.is_empty() && self.bytes.len() == self.values.len() {
            return Some(Value::Bytes(self.bytes));
        }
        if NUMBERS_KEEP_THEIR_TYPE && let Some(typed) = self.typed() {
            return Some(typed);
        }
        let texts = self.values.into_iter().map(|value| match value {
            Value::Null => Some(None),
            Value::Boolean(value) => Some(Some(value.to_string())),
            Value::Integer(value) => Some(Some(value.to_string())),
            Value::Real(value) => Some(Some(value.to_string())),
            Value::Text(text) => Some(Some(text)),
            Value::Bytes(_) | Value::Json(_) | Value::Texts(_) => None,
        });
        texts.collect::<Option<_>>().map(Value::Texts)
    }
}

macro_rules! lists {
    ($($kind:ident $method:ident),*) => {$(
        impl ser::$kind for List {
            type Ok = Shape;
            type Error = Stop;

            fn $method<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Stop> {
                self.push(element)
            }

            fn end(self) -> Result<Shape, Stop> {
                Ok(Shape::List(self))
            }
        }
    )*};
}

lists!(SerializeSeq serialize_element, SerializeTuple serialize_element, SerializeTupleStruct serialize_field);

/// Takes plain values and lists, and stops at all else.
struct Flat {
    /// If false, the crate time writes numbers, whatever its features are.
    is_human_readable: bool,
}

const FLAT: Flat = Flat {
    is_human_readable: true,
};

type Never = Impossible<Shape, Stop>;

macro_rules! plain {
    ($($method:ident($type:ty) $case:ident),*) => {$(
        fn $method(self, value: $type) -> Result<Shape, Stop> {
            Ok(Shape::One(Value::$case(value.into())))
        }
    )*};
}

macro_rules! wide {
    ($($method:ident($type:ty)),*) => {$(
        fn $method(self, value: $type) -> Result<Shape, Stop> {
            Ok(Shape::One(i64::try_from(value).map_or_else(|_| exact_number(value.to_string()), Value::Integer)))
        }
    )*};
}

impl Serializer for Flat {
    type Ok = Shape;
    type Error = Stop;
    type SerializeSeq = List;
    type SerializeTuple = List;
    type SerializeTupleStruct = List;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    plain! {
        serialize_bool(bool) Boolean, serialize_f32(f32) Real, serialize_f64(f64) Real,
        serialize_i8(i8) Integer, serialize_i16(i16) Integer, serialize_i32(i32) Integer, serialize_i64(i64) Integer,
        serialize_u8(u8) Integer, serialize_u16(u16) Integer, serialize_u32(u32) Integer,
        serialize_char(char) Text, serialize_str(&str) Text, serialize_bytes(&[u8]) Bytes
    }

    wide!(
        serialize_u64(u64),
        serialize_i128(i128),
        serialize_u128(u128)
    );

    fn is_human_readable(&self) -> bool {
        self.is_human_readable
    }

    fn serialize_none(self) -> Result<Shape, Stop> {
        Ok(Shape::One(Value::Null))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Stop> {
        one(value).map(Shape::One)
    }

    fn serialize_unit(self) -> Result<Shape, Stop> {
        Ok(Shape::Unit)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<Shape, Stop> {
        Ok(Shape::Unit)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<Shape, Stop> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &str,
        value: &T,
    ) -> Result<Shape, Stop> {
        if name == JSON {
            return json(value).map(Shape::One);
        }
        Ok(Shape::One(match one(value)? {
            Value::Text(text) if name == JSON_TEXT => Value::Json(text),
            value => value,
        }))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<Shape, Stop> {
        let mut elements = elements.into_iter();
        if is_byte::<I::Item>() {
            let bytes = elements.filter_map(|element| byte(&one(&element).ok()?));
            return Ok(Shape::One(Value::Bytes(bytes.collect())));
        }
        let mut list = List::default();
        elements.try_for_each(|element| list.push(&element))?;
        Ok(Shape::List(list))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<List, Stop> {
        Ok(List::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<List, Stop> {
        Ok(List::default())
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<List, Stop> {
        Ok(List::default())
    }

    fn serialize_newtype_variant<T: ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: &T,
    ) -> Result<Shape, Stop> {
        Err(Stop::Nested)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Never, Stop> {
        Err(Stop::Nested)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Never, Stop> {
        Err(Stop::Nested)
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Never, Stop> {
        Err(if name == "SystemTime" {
            Stop::SystemTime
        } else {
            Stop::Nested
        })
    }

    fn serialize_struct_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Never, Stop> {
        Err(Stop::Nested)
    }
}
