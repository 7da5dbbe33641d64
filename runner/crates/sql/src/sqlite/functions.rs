//! The functions that `sqlite3` has, and the bundled library lacks.
//!
//! A flag of the C compiler would add the mathematical ones, but `cargo install --git` passes no such flag.

use std::f64::consts::PI;

use regex::{Regex, RegexBuilder};
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{Value, ValueRef};

type UnaryMathFunction = fn(f64) -> f64;
type BinaryMathFunction = fn(f64, f64) -> f64;

/// These return an integer as it is.
const ROUNDING: [(&str, UnaryMathFunction); 4] = [
    ("ceil", f64::ceil),
    ("ceiling", f64::ceil),
    ("floor", f64::floor),
    ("trunc", f64::trunc),
];

/// SQLite turns a result of NaN into `NULL`.
const UNARY: [(&str, UnaryMathFunction); 20] = [
    ("acos", f64::acos),
    ("acosh", f64::acosh),
    ("asin", f64::asin),
    ("asinh", f64::asinh),
    ("atan", f64::atan),
    ("atanh", f64::atanh),
    ("cos", f64::cos),
    ("cosh", f64::cosh),
    ("degrees", f64::to_degrees),
    ("exp", f64::exp),
    ("ln", |x| positive_or_nan(x).ln()),
    ("log", |x| positive_or_nan(x).log10()),
    ("log10", |x| positive_or_nan(x).log10()),
    ("log2", |x| positive_or_nan(x).log2()),
    ("radians", f64::to_radians),
    ("sin", f64::sin),
    ("sinh", f64::sinh),
    ("sqrt", f64::sqrt),
    ("tan", f64::tan),
    ("tanh", f64::tanh),
];

const BINARY: [(&str, BinaryMathFunction); 5] = [
    ("atan2", f64::atan2),
    ("log", |base, x| {
        positive_or_nan(x).ln() / positive_or_nan(base.ln())
    }),
    ("mod", |x, y| x % y),
    ("pow", f64::powf),
    ("power", f64::powf),
];

pub(super) fn install(connection: &Connection) -> rusqlite::Result<()> {
    // Indexes, views and generated columns may use them.
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DETERMINISTIC
        | FunctionFlags::SQLITE_INNOCUOUS;

    for (name, function) in ROUNDING {
        connection.create_scalar_function(name, 1, flags, move |call| {
            Ok(match numeric_argument(call, 0) {
                Value::Real(x) => Value::Real(function(x)),
                integer_or_null => integer_or_null,
            })
        })?;
    }
    for (name, function) in UNARY {
        connection.create_scalar_function(name, 1, flags, move |call| {
            Ok(real_argument(call, 0).map(function))
        })?;
    }
    for (name, function) in BINARY {
        connection.create_scalar_function(name, 2, flags, move |call| {
            Ok(real_argument(call, 0)
                .zip(real_argument(call, 1))
                .map(|(x, y)| function(x, y)))
        })?;
    }

    connection.create_scalar_function("pi", 0, flags, |_| Ok(PI))?;
    connection.create_scalar_function("regexp", 2, flags, |call| regexp(call))?;
    rusqlite::vtab::series::load_module(connection)
}

fn positive_or_nan(x: f64) -> f64 {
    if x > 0.0 { x } else { f64::NAN }
}

/// An argument as a number. Text counts if all of it is a number.
fn numeric_argument(call: &Context<'_>, index: usize) -> Value {
    let text = match call.get_raw(index) {
        ValueRef::Integer(integer) => return Value::Integer(integer),
        ValueRef::Real(real) => return Value::Real(real),
        ValueRef::Text(bytes) => str::from_utf8(bytes.trim_ascii()).unwrap_or_default(),
        ValueRef::Null | ValueRef::Blob(_) => return Value::Null,
    };

    if let Ok(integer) = text.parse() {
        return Value::Integer(integer);
    }
    // Rust also parses `inf` and `nan`.
    let has_digit = text.contains(|c: char| c.is_ascii_digit());
    match text.parse() {
        Ok(real) if has_digit => Value::Real(real),
        _ => Value::Null,
    }
}

fn real_argument(call: &Context<'_>, index: usize) -> Option<f64> {
    match numeric_argument(call, index) {
        Value::Integer(integer) => Some(integer as f64),
        Value::Real(real) => Some(real),
        _ => None,
    }
}

fn to_text(value: ValueRef<'_>) -> Option<String> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(integer) => Some(integer.to_string()),
        ValueRef::Real(real) => Some(format!("{real:?}")),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            Some(String::from_utf8_lossy(bytes).into_owned())
        }
    }
}

/// `subject REGEXP pattern` calls `regexp(pattern, subject)`.
fn regexp(call: &Context<'_>) -> rusqlite::Result<Option<bool>> {
    let pattern = call.get_or_create_aux(0, |pattern| {
        to_text(pattern).as_deref().map(compile_regex).transpose()
    })?;
    let subject = to_text(call.get_raw(1));

    match (Option::as_ref(&pattern), subject) {
        (Some(pattern), Some(subject)) => Ok(Some(pattern.is_match(&subject))),
        _ => Ok(None),
    }
}

/// In `sqlite3`, classes such as `\w` have only ASCII, and `.` matches a line break.
fn compile_regex(pattern: &str) -> Result<Regex, &'static str> {
    let mut translated = String::new();
    let mut chars = pattern.chars();

    while let Some(c) = chars.next() {
        if c != '\\' {
            translated.push(c);
            continue;
        }
        match chars.next() {
            Some('d') => translated.push_str("[[:digit:]]"),
            Some('D') => translated.push_str("[[:^digit:]]"),
            Some('s') => translated.push_str("[[:space:]]"),
            Some('S') => translated.push_str("[[:^space:]]"),
            Some('w') => translated.push_str("[[:word:]]"),
            Some('W') => translated.push_str("[[:^word:]]"),
            Some('b') => translated.push_str(r"(?-u:\b)"),
            escaped => translated.extend([c].into_iter().chain(escaped)),
        }
    }

    // The library's error quotes the pattern, which may come from a payload.
    RegexBuilder::new(&translated)
        .dot_matches_new_line(true)
        .build()
        .map_err(|_| "the pattern of REGEXP is invalid, or too large")
}
